package objectname_test

import (
	"encoding/json"
	"math/rand/v2"
	"os"
	"regexp"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

func TestNamesMatchTheVectorsOfAllLanguages(t *testing.T) {
	text, err := os.ReadFile("testdata/vectors.json")
	if err != nil {
		t.Fatal(err)
	}
	var vectors []struct{ Policy, User, Name, Object string }
	if err := json.Unmarshal(text, &vectors); err != nil {
		t.Fatal(err)
	}
	for _, v := range vectors {
		if got := objectname.Prefix(v.Policy, v.User) + objectname.Escape(v.Name); got != v.Object {
			t.Errorf("%+v has the object %s", v, got)
		}
		if got := objectname.Plain(v.Object); got != v.Name {
			t.Errorf("%+v has the plain name %s", v, got)
		}
	}
}

func TestAMessageKeepsTheObjectsNameOnlyInCommands(t *testing.T) {
	name := objectname.Prefix("assistants", "ada") + objectname.Escape("My_app")
	command := "`kubectl describe workspace " + name + "`"
	if got := objectname.PlainText(name + " is not ready: " + command); got != "My_app is not ready: "+command {
		t.Error(got)
	}
}

func TestEveryPlainNameIsValidAndListedAsItWasChosen(t *testing.T) {
	const alphabet = "ae0fAZ--__.:@+="
	subdomain := regexp.MustCompile(`^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$`) // that of Kubernetes
	random := rand.New(rand.NewPCG(1, 1))
	for range 5000 {
		name := make([]byte, 1+random.IntN(8))
		for i := range name {
			name[i] = alphabet[random.IntN(len(alphabet))]
		}
		object := objectname.Prefix("assistants", "ada") + objectname.Escape(string(name))
		if !subdomain.MatchString(object) || objectname.Plain(object) != string(name) {
			t.Fatalf("%s has the object %s, which is listed as %s", name, object, objectname.Plain(object))
		}
	}
}
