package v1alpha1

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

func TestPodMountsAndMountPolicyAcceptEveryKind(t *testing.T) {
	var names []string
	for _, k := range grant.Kinds() {
		if k.Kind != grant.KindPlain {
			names = append(names, string(k.Kind))
		}
	}
	for _, file := range []string{"types.go", "policy.go"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if want := "validation:Enum=" + strings.Join(names, ";") + "\n"; !strings.Contains(string(text), want) {
			t.Errorf("the kinds in %s are not %s", file, want)
		}
	}
}

func TestTemplatePatternMatchesOnlyWhatIsNotExpanded(t *testing.T) {
	pattern := regexp.MustCompile(TemplatePattern)
	const label = "$(metadata.labels['example.org/user'])"
	for _, segment := range []string{
		"{username}", "{{ .x }}", "{}", "${USER}", "$USER", "$1", "$(foo", "%(name)s", "%s", "%d", "%U", "%USERNAME%", "%DATE%", "%{user}", "#{user}",
		"<user>", "[user]", ":user", "$" + label, label[1:], "metadata.labels['a']", label + "-$USER", label + "/$(a",
	} {
		for _, source := range []string{"home/" + segment, "home/" + segment + "/data"} {
			if !pattern.MatchString(source) {
				t.Errorf("%s is accepted", source)
			}
		}
	}
	for _, source := range []string{
		"home/users/ada", label, "home/" + label + "/" + label, "data/year=2026/Report (final)", "data/100%", "data/[2026] notes", "nas:/share$",
		"[2001:db8::7]:/export", "git@example.org:~ada/notes.git", "https://example.org/My%20Project/%EF%BB%BF%d0%b0",
	} {
		if pattern.MatchString(source) {
			t.Errorf("%s is refused", source)
		}
	}
	text, err := os.ReadFile("types.go")
	if n := strings.Count(string(text), "matches('"+TemplatePattern+"')"); err != nil || n != 3 {
		t.Errorf("%d validation rules have the pattern, want those of a mount's source and secret, and of attachments: %v", n, err)
	}
}
