package verify_test

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/verify"
)

// switches are values of the variable: on, off, or neither.
func switches() (np, off, neither []string) {
	return []string{"true", "True", "TRUE", "tRuE", "1", " true\n", "t"},
		[]string{"false", "False", "0", " FALSE ", "f"},
		[]string{"", "yes", "on", "2", "-1", "true false"}
}

func containerWithSwitch(value string) corev1.Container {
	return corev1.Container{Name: "says", Env: []corev1.EnvVar{{Name: "OTHER", Value: "true"}, {Name: verify.EnabledVariable, Value: value}}}
}

func TestAnOperatorIsEnabledIfAnyContainerSetsTheVariable(t *testing.T) {
	silent := corev1.Container{Name: "silent"}
	np, off, neither := switches()
	for _, value := range np {
		for where, pod := range map[string]corev1.PodSpec{
			"the only container": {Containers: []corev1.Container{containerWithSwitch(value)}},
			"the second":         {Containers: []corev1.Container{silent, containerWithSwitch(value)}},
			"an init container":  {InitContainers: []corev1.Container{containerWithSwitch(value)}, Containers: []corev1.Container{silent}},
			"one of two":         {Containers: []corev1.Container{containerWithSwitch("false"), containerWithSwitch(value)}},
		} {
			if !verify.OperatorEnabled(pod) {
				t.Errorf("%s says %q, and the half is off", where, value)
			}
		}
	}
	for _, value := range append(off, neither...) {
		if verify.OperatorEnabled(corev1.PodSpec{InitContainers: []corev1.Container{containerWithSwitch(value)}, Containers: []corev1.Container{containerWithSwitch(value)}}) {
			t.Errorf("%q, and the half is on", value)
		}
	}
	if verify.OperatorEnabled(corev1.PodSpec{}) {
		t.Error("nothing is said, and the half is on")
	}
	from := containerWithSwitch("")
	from.Env[1].ValueFrom = &corev1.EnvVarSource{}
	if verify.OperatorEnabled(corev1.PodSpec{Containers: []corev1.Container{from}}) {
		t.Error("the value is somewhere else, and the half is on")
	}
}

// evaluateWithSwitch are the two checks that look at the DaemonSet's switch, where it says
// this. No agent tells of its node, for else that counts.
func evaluateWithSwitch(value string) []verify.Result {
	f := healthy()
	c := &f.DaemonSets.Value[0].Spec.Template.Spec.Containers[0]
	c.Env = append(c.Env, corev1.EnvVar{Name: verify.EnabledVariable, Value: value})
	noViews(&f)
	var rows []verify.Result
	for _, r := range verify.Evaluate(f) {
		if r.Check == checkGatewayEnabled || r.Check == checkOperatorAndAgentAgree {
			rows = append(rows, r)
		}
	}
	return rows
}

func TestADaemonSetIsDisabledByAnySpellingOfFalse(t *testing.T) {
	np, off, neither := switches()
	for _, value := range off {
		want := fmt.Sprintf("sets %s=%s", verify.EnabledVariable, strings.TrimSpace(value))
		rows := evaluateWithSwitch(value)
		for _, r := range rows {
			if r.Status != verify.Fail || !strings.Contains(r.Detail, want) {
				t.Errorf("%q: %+v, want %q", value, r, want)
			}
		}
		if len(rows) != 2 {
			t.Errorf("%q: two checks look at it, and not %+v", value, rows)
		}
	}
	for _, value := range append(np, neither...) {
		for _, r := range evaluateWithSwitch(value) {
			if strings.Contains(r.Detail, verify.EnabledVariable) {
				t.Errorf("%q is taken for off: %+v", value, r)
			}
		}
	}
}
