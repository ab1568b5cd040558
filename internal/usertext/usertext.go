// Package usertext cleans text as editors, shells and the clipboard deliver it. Every reader of a file or value that a
// user has written calls it, so that all accept the same forms. The Python client's _input.py cleans its arguments.
package usertext

import (
	"bytes"
	"os"
	"regexp"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Decode returns a file's text in UTF-8, without a byte order mark, and with LF for CRLF. Notepad may write such a mark,
// and the operator > of Windows PowerShell writes UTF-16.
func Decode(saved []byte) []byte {
	// This cannot fail, because the decoders replace invalid input.
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), saved)
	return bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
}

// ReadFile returns the decoded text of a file.
func ReadFile(name string) ([]byte, error) {
	saved, err := os.ReadFile(name)
	return Decode(saved), err
}

// Value returns one decoded value, such as a token or an address, without the white space around it.
func Value[T string | []byte](saved T) string {
	return strings.TrimSpace(string(Decode([]byte(saved))))
}

// Bucket returns BUCKET[/PREFIX], also for the S3 URI that the AWS console copies.
func Bucket(text string) string {
	return strings.Trim(strings.TrimPrefix(Value(text), "s3://"), "/")
}

// accountInURL matches the account's name that Azure DevOps and Bitbucket put into the URL to copy. On other hosts, a
// user name without a password is usually a token.
var accountInURL = regexp.MustCompile(`^https://[^/:@]+@((dev\.azure\.com|[\w-]+\.visualstudio\.com|bitbucket\.org)/)`)

// GitURL returns a repository's URL, also as its host's page offers it.
func GitURL(text string) string { return accountInURL.ReplaceAllString(Value(text), "https://$1") }

var commitID = regexp.MustCompile(`^[[:xdigit:]]{40}$`)

// Revision returns a branch, a tag, or a commit ID in lower case.
func Revision(text string) string {
	text = Value(text)
	if commitID.MatchString(text) {
		return strings.ToLower(text)
	}
	return text
}
