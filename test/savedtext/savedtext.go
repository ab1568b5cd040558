// Package savedtext encodes text as the tools of Windows save it.
package savedtext

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Notepad returns text in UTF-8, with a byte order mark and with CRLF after each line.
func Notepad(text string) []byte {
	return []byte("\ufeff" + strings.ReplaceAll(strings.TrimSuffix(text, "\n")+"\n", "\n", "\r\n"))
}

// PowerShell returns what the operator > of Windows PowerShell writes: the same in UTF-16.
func PowerShell(text string) (saved []byte) {
	for _, unit := range utf16.Encode([]rune(string(Notepad(text)))) {
		saved = binary.LittleEndian.AppendUint16(saved, unit)
	}
	return saved
}
