package cli

import (
	"os"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func TestAClaimWithoutAPodHasTheHintOfItsCause(t *testing.T) {
	content, err := os.ReadFile("testdata/claims.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var cases []struct {
		Reason, Message, Hint string
		Age                   time.Duration
	}
	if err := yaml.UnmarshalStrict(content, &cases); err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		claim := &unstructured.Unstructured{Object: map[string]any{}}
		claim.SetCreationTimestamp(metav1.NewTime(time.Now().Add(-c.Age * time.Second)))
		if c.Message != "" {
			claim.Object["status"] = map[string]any{"conditions": []any{map[string]any{"type": "Ready", "reason": c.Reason, "message": c.Message}}}
		}
		if hint := cmdline.Hint(noPodError(claim)); hint != c.Hint {
			t.Errorf("%+v: the hint is %q", c, hint)
		}
	}
}
