package podinfo_test

import (
	"os"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

func TestAProblemNamesItsCauseAndQuotesNoContainer(t *testing.T) {
	text, err := os.ReadFile("testdata/problems.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var cases []struct {
		Problem string
		Status  corev1.PodStatus
	}
	if err := yaml.Unmarshal(text, &cases); err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		if got := podinfo.Problem(c.Status); got != c.Problem {
			t.Errorf("got  %q\nwant %q", got, c.Problem)
		}
	}
}
