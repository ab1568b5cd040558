package usertext_test

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/usertext"
	"github.com/datalayer/node-mounts/test/savedtext"
)

func TestEverySavedFormOfATextGivesThatText(t *testing.T) {
	random, alphabet := rand.New(rand.NewPCG(1, 2)), []rune("aZ0+/= \t\né語𝄞")
	for range 500 {
		runes := make([]rune, random.IntN(40))
		for i := range runes {
			runes[i] = alphabet[random.IntN(len(alphabet))]
		}
		text := string(runes) + "\n"
		for _, saved := range [][]byte{[]byte(text), savedtext.Notepad(text), savedtext.PowerShell(text)} {
			if got := string(usertext.Decode(saved)); got != text {
				t.Fatalf("%q is decoded as %q, want %q", saved, got, text)
			}
			if got := usertext.Value(saved); got != strings.TrimSpace(text) {
				t.Fatalf("%q has the value %q", saved, got)
			}
		}
	}
}
