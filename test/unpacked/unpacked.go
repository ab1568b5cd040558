// Package unpacked locates the Debian programs that tests use. make unpacks them into a directory (tools/debs), so they
// need not be installed.
package unpacked

import (
	"fmt"
	"os"
)

// Program is how a shell calls a program in the folder that a variable names: by its name alone
// where the variable is not set, as for who runs one test by hand.
func Program(variable, name string) string {
	dir := os.Getenv(variable)
	if dir == "" {
		return name
	}
	return fmt.Sprintf("PYTHONHOME=%[1]s/usr LD_LIBRARY_PATH=$(echo %[1]s/lib/*-linux-gnu):$(echo %[1]s/usr/lib/*-linux-gnu) %[1]s/usr/bin/%[2]s", dir, name)
}
