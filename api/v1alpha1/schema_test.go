package v1alpha1_test

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// endless is a quantity whose parser computes a number with two billion digits.
const endless = "1e-2000000000"

// schema has the parts of an OpenAPI schema that limit a value.
type schema struct {
	Type, Pattern               string
	Minimum, Maximum, MaxLength *int64
	Properties                  map[string]schema
	Items, AdditionalProperties *schema
	Rules                       []struct{ Rule string } `json:"x-kubernetes-validations"`
}

// forEachField calls visit with the Go type and the schema of every field of every CRD, at any depth.
func forEachField(t *testing.T, visit func(path string, goType reflect.Type, s schema)) {
	scheme := runtime.NewScheme()
	if err := v1alpha1.AddToScheme(scheme); err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob("../../charts/node-mounts/files/*.yaml")
	if len(files) == 0 {
		t.Fatal("the chart has no CRDs")
	}
	for _, file := range files {
		var crd struct {
			Spec struct {
				Names    struct{ Kind string }
				Versions []struct {
					Schema struct{ OpenAPIV3Schema schema }
				}
			}
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := yaml.Unmarshal(text, &crd); err != nil {
			t.Fatal(err)
		}
		kind := crd.Spec.Names.Kind
		walk(kind, scheme.KnownTypes(v1alpha1.GroupVersion)[kind], crd.Spec.Versions[0].Schema.OpenAPIV3Schema, visit)
	}
}

func walk(path string, goType reflect.Type, s schema, visit func(string, reflect.Type, schema)) {
	if goType.Kind() == reflect.Pointer {
		goType = goType.Elem()
	}
	visit(path, goType, s)
	switch {
	case s.Items != nil:
		walk(path+"[]", goType.Elem(), *s.Items, visit)
	case s.AdditionalProperties != nil:
		walk(path+"[]", goType.Elem(), *s.AdditionalProperties, visit)
	case goType.Kind() == reflect.Struct:
		for _, field := range reflect.VisibleFields(goType) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if property, ok := s.Properties[name]; ok {
				walk(path+"."+name, field.Type, property, visit)
			}
		}
	}
}

// Before Kubernetes 1.37, the format int32 limits nothing.
func TestEveryIntegerHasBoundsThatFitItsGoType(t *testing.T) {
	forEachField(t, func(path string, goType reflect.Type, s schema) {
		// Kubernetes defines the markers of a Condition. storesOnlyDecodableNumbers checks that field.
		if s.Type != "integer" || strings.HasSuffix(path, ".conditions[].observedGeneration") {
			return
		}
		if s.Minimum == nil || s.Maximum == nil {
			t.Errorf("%s needs the markers Minimum and Maximum", path)
		} else if goType.OverflowInt(*s.Minimum) || goType.OverflowInt(*s.Maximum) {
			t.Errorf("%s may be from %d to %d, which does not fit into an %s", path, *s.Minimum, *s.Maximum, goType)
		}
	})
}

// The time to parse a quantity grows with its exponent, and the default schema of a quantity allows any.
func TestNoQuantityMayHaveAnExponent(t *testing.T) {
	patternOfRule := regexp.MustCompile(`^(?:self == '0' \|\| )?self\.matches\(r'([^']+)'\) && `)
	forEachField(t, func(path string, goType reflect.Type, s schema) {
		if goType != reflect.TypeFor[resource.Quantity]() {
			return
		}
		pattern := s.Pattern
		for _, r := range s.Rules {
			if match := patternOfRule.FindStringSubmatch(r.Rule); match != nil {
				pattern = match[1]
			}
		}
		if s.Type != "string" || s.MaxLength == nil {
			t.Errorf("%s needs the markers Schemaless, Type=string and MaxLength", path)
		}
		for _, value := range []string{endless, "1e9", "1E9", "1e+9", "1.5e9", "-1", "", "size"} {
			if regexp.MustCompile(pattern).MatchString(value) {
				t.Errorf("%s needs a pattern that refuses %q", path, value)
				break
			}
		}
	})
}

// The API server evaluates a rule even if the value has failed its pattern or another rule.
func TestEveryRuleChecksAQuantityBeforeItParsesIt(t *testing.T) {
	parsed := regexp.MustCompile(`\b(?:quantity|isQuantity)\(([^')][^)]*)\)`)
	forEachField(t, func(path string, _ reflect.Type, s schema) {
		for _, r := range s.Rules {
			for _, at := range parsed.FindAllStringSubmatchIndex(r.Rule, -1) {
				if argument := r.Rule[at[2]:at[3]]; !strings.Contains(r.Rule[:at[0]], argument+".matches(") {
					t.Errorf("a rule of %s parses %s without matching it first", path, argument)
				}
			}
		}
	})
}

// storesOnlyDecodableNumbers patches stored objects, because some rules need a status or an earlier version.
func (s server) storesOnlyDecodableNumbers(t *testing.T) {
	const name, git = "numbers", `{url: "https://a/b", commit: COMMIT, depth: %s}`
	write[any](t, s.post(t, "Workspace", name, parse[any](t, "{size: 1Gi}")))
	write[any](t, s.post(t, "MountSnapshot", name, parse[any](t, "{workspace: {name: w}}")))
	write[any](t, s.post(t, "MountBinding", name, parse[any](t, "{pods: {name: p}, mounts: []}")))
	write[any](t, s.post(t, "MountPolicy", name, parse[any](t, "{namespaceSelector: {}}")))
	patch := func(kind, text string, dryRun bool) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		body, err := yaml.YAMLToJSON([]byte("{" + strings.ReplaceAll(text, "COMMIT", commit) + "}"))
		if err != nil {
			t.Fatal(err)
		}
		request := s.api.Patch(types.MergePatchType).AbsPath(path(kind), name).Body(body)
		if strings.HasPrefix(text, "status") {
			request.Suffix("status")
		}
		if dryRun {
			request.Param("dryRun", metav1.DryRunAll)
		}
		return request.Do(ctx).Error()
	}
	if err := patch("Workspace", "status: {size: 1Gi}", false); err != nil {
		t.Fatal(err)
	}
	type values struct{ valid, invalid string }
	int32s := values{fmt.Sprint(math.MaxInt32), fmt.Sprint(math.MaxInt32 + 1)}
	int64s := values{fmt.Sprint(1<<53 - 1), fmt.Sprint(uint64(math.MaxInt64 + 1))}
	sizes := values{"1Gi", `"` + endless + `"`}
	for _, c := range []struct {
		kind, patch string
		values
	}{
		{"MountBinding", "spec: {mounts: [{target: t, copyOnWrite: {}, git: " + git + "}]}", int32s},
		{"MountBinding", "status: {totalPods: %s}", int32s},
		{"MountSnapshot", "spec: {ttlSeconds: %s}", int32s},
		{"MountSnapshot", "status: {totalBytes: %s}", int64s},
		{"MountPolicy", "spec: {limits: {holders: %s}}", int32s},
		{"Workspace", "spec: {saveIntervalSeconds: %s}", int32s},
		{"Workspace", "spec: {saveRequest: %s}", int64s},
		{"Workspace", `status: {conditions: [{type: A, status: "True", reason: A, message: a, lastTransitionTime: "2026-01-01T00:00:00Z", observedGeneration: %s}]}`, int64s},
		{"MountBinding", "spec: {mounts: [{target: t, empty: {}, copyOnWrite: {size: %s}}]}", sizes},
		{"MountBinding", "status: {mounts: [{target: t, state: Mounted, reason: A, size: %s}]}", sizes},
		{"MountBinding", "status: {unmountedCopies: [{id: a, target: t, size: %s}]}", sizes},
		{"MountSnapshot", "status: {size: %s}", sizes},
		{"MountSnapshot", "status: {copySize: %s}", sizes},
		{"MountPolicy", "spec: {limits: {stored: %s}}", sizes},
		{"Workspace", "status: {used: %s}", sizes},
		{"Workspace", "spec: {size: %s}", sizes},
		{"Workspace", "status: {size: %s}", sizes},
	} {
		if err := patch(c.kind, fmt.Sprintf(c.patch, c.valid), true); err != nil {
			t.Errorf("%s %s with %s: %v", c.kind, c.patch, c.valid, err)
		}
		if err := patch(c.kind, fmt.Sprintf(c.patch, c.invalid), true); !apierrors.IsInvalid(err) {
			t.Errorf("%s %s with %s: %v", c.kind, c.patch, c.invalid, err)
		}
	}
}
