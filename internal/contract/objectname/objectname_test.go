package objectname_test

import (
	"encoding/json"
	"os"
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
		if got := objectname.Prefix(v.Policy, v.User) + v.Name; got != v.Object {
			t.Errorf("%+v has the object %s", v, got)
		}
		if got := objectname.Plain(v.Object); got != v.Name {
			t.Errorf("%+v has the plain name %s", v, got)
		}
	}
}

func TestAMessageKeepsTheObjectsNameOnlyInCommands(t *testing.T) {
	name := objectname.Prefix("assistants", "ada") + "app"
	command := "`kubectl describe workspace " + name + "`"
	if got := objectname.PlainText(name + " is not ready: " + command); got != "app is not ready: "+command {
		t.Error(got)
	}
}
