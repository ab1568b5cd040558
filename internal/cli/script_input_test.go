package cli_test

import (
	"os"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/datalayer/node-mounts/test/savedtext"
)

// resave notepad|powershell FILE...: the files are saved again with that program.
func resave(ts *testscript.TestScript, _ bool, args []string) {
	encode := map[string]func(string) []byte{"notepad": savedtext.Notepad, "powershell": savedtext.PowerShell}[args[0]]
	for _, file := range args[1:] {
		ts.Check(os.WriteFile(ts.MkAbs(file), encode(ts.ReadFile(file)), 0o600))
	}
}
