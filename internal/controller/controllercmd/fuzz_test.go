package controllercmd

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/soak"
)

// TestNoObjectStopsTheControllers writes whatever the API server accepts into each field of each of our kinds, and
// checks that another user of the same namespace notices nothing. `make test-oldest` runs it on Kubernetes 1.30.
//
// There is no admission policy here, so Mallory can do more than in a real cluster. She writes at least one hostile value
// into each number, time and quantity, and a random sample of the other changes. In `make soak` she writes all of them.
//
//soak:only mounts
func TestNoObjectStopsTheControllers(t *testing.T) {
	t.Parallel()
	_, c := startAPI(t)
	go c.runFakeAgents(t.Context())
	// The default limits would keep most of her objects from the code behind them.
	c.patch(&v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: v1alpha1.DefaultPolicy}},
		`{"spec": {"limits": {"objects": 1000000, "nodeDisk": "1000Ti", "stored": "1000Ti"}}}`)
	controllers := c.startControllers()
	all := c.mutations()

	attack := func(c cluster, name string, mutations []mutation) []written {
		earlier := c.startBystander(name + "-before")
		written := c.writeMutations(name, mutations)
		earlier.saveAndRevoke(controllers)
		beforeRestart := c.startBystander(name + "-during")

		controllers.stop(c)
		for _, w := range written { // the controllers have repaired many statuses
			c.writeStatus(w)
		}
		controllers.start(c)
		beforeRestart.saveAndRevoke(controllers)
		c.startBystander(name + "-after").saveAndRevoke(controllers)
		controllers.expectNoStaleWatch(c)
		return written
	}
	t.Run("with the chart's CRDs", func(t *testing.T) {
		c := c.on(t)
		for _, w := range attack(c, "strict", all) {
			c.deleteMutation(w) // so that the next attack does not pay for reconciling it
		}
	})
	t.Run("with CRDs that validate only types", func(t *testing.T) {
		c := c.on(t)
		c.removeValidation()
		attack(c, "lax", all)
	})
}

// hostileValues returns JSON values for a field. mayNotDecode is true for the types that Go may refuse to decode.
func hostileValues(schema map[string]any, seed any) (values []string, mayNotDecode bool) {
	text, _ := seed.(string)
	isQuantity := text == "1Gi" || text == "1Mi" || text == "1Ki" // as the seeds write them
	switch {
	case schema["type"] == "integer":
		return []string{`2147483648`, `-2147483649`, `9223372036854775807`, `9223372036854775808`, `1e30`, `1.0`, `-1`}, true
	case schema["format"] == "date-time":
		return []string{`"2026-01-01t00:00:00z"`, `"2026-01-01T00:00:00+99:99"`, `"9999-12-31T23:59:59-01:00"`, `"0000-01-01T00:00:00Z"`}, true
	case isQuantity:
		return []string{`"1e-2147483647"`, `"1e2147483647"`, `"1e99999999999999999999"`, `"1e1.5"`, `"9Ei"`, `"-1"`, `"x"`}, true
	case schema["type"] == "string":
		return []string{`""`, `"../.."`, `"a/b@c@d"`, `"$(user"`, `"\u0000\n"`, `"*"`, `"` + strings.Repeat("é", 2000) + `"`, `null`}, false
	}
	return []string{`null`}, false // which removes the field
}

// mutation is a seed with one hostile value.
type mutation struct {
	seed  map[string]any
	path  []any // of member names and indexes
	value string
}

// field is one value in a seed.
type field struct {
	path   []any
	name   string // such as ".spec.mounts[].target"
	schema map[string]any
	value  any
}

// fieldsOf returns a value and all values inside it.
func fieldsOf(f field) []field {
	all := []field{f}
	switch value := f.value.(type) {
	case map[string]any:
		properties, _ := f.schema["properties"].(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(value)) {
			if schema, known := properties[name].(map[string]any); known {
				all = append(all, fieldsOf(field{append(slices.Clone(f.path), name), f.name + "." + name, schema, value[name]})...)
			}
		}
	case []any:
		for i, element := range value {
			all = append(all, fieldsOf(field{append(slices.Clone(f.path), i), f.name + "[]", f.schema["items"].(map[string]any), element})...)
		}
	}
	return all
}

// schemaFields returns the names of all fields of a schema that are not booleans, which every value fits.
func schemaFields(name string, schema map[string]any) (names []string) {
	if schema["type"] != "boolean" {
		names = append(names, name)
	}
	properties, _ := schema["properties"].(map[string]any)
	for member, inner := range properties {
		names = append(names, schemaFields(name+"."+member, inner.(map[string]any))...)
	}
	if items, isArray := schema["items"].(map[string]any); isArray {
		names = append(names, schemaFields(name+"[]", items)...)
	}
	return names
}

// ownCRDs returns the installed CRDs of our API.
func (c cluster) ownCRDs() []unstructured.Unstructured {
	c.Helper()
	crds := unstructured.UnstructuredList{Object: map[string]any{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinitionList"}}
	c.must(c.List(c.Context(), &crds))
	return slices.DeleteFunc(crds.Items, func(crd unstructured.Unstructured) bool {
		return !strings.HasSuffix(crd.GetName(), v1alpha1.GroupVersion.Group)
	})
}

func schemaOf(crd unstructured.Unstructured) map[string]any {
	version := crd.Object["spec"].(map[string]any)["versions"].([]any)[0].(map[string]any)
	return version["schema"].(map[string]any)["openAPIV3Schema"].(map[string]any)
}

// mutations returns the changes to write, and fails if the seeds lack a field.
func (c cluster) mutations() (all []mutation) {
	text, err := os.ReadFile("testdata/objects/seeds.yaml")
	c.must(err)
	sampleOneIn := soak.Size(12, 1)
	random := soak.Rand(c)
	for _, crd := range c.ownCRDs() {
		kind, _, _ := unstructured.NestedString(crd.Object, "spec", "names", "kind")
		covered := map[string]bool{"": true, ".apiVersion": true, ".kind": true, ".metadata": true}
		for document := range strings.SplitSeq(string(text), "\n---\n") {
			var object map[string]any
			c.must(yaml.Unmarshal([]byte(document), &object))
			if object["kind"] != kind {
				continue
			}
			all = append(all, mutation{seed: object})
			for _, f := range fieldsOf(field{schema: schemaOf(crd), value: object}) {
				if covered[f.name] {
					continue
				}
				covered[f.name] = true
				values, mayNotDecode := hostileValues(f.schema, f.value)
				certain := -1
				if mayNotDecode {
					certain = random.IntN(len(values))
				}
				for i, value := range values {
					if i == certain || random.IntN(sampleOneIn) == 0 {
						all = append(all, mutation{object, f.path, value})
					}
				}
			}
		}
		for _, name := range schemaFields("", schemaOf(crd)) {
			if !covered[name] {
				c.Errorf("testdata/objects/seeds.yaml has no %s with %s", kind, name)
			}
		}
	}
	return all
}

// object returns the seed with the hostile value.
func (m mutation) object() map[string]any {
	object := runtime.DeepCopyJSON(m.seed)
	var parent any = object
	for i, step := range m.path {
		isLast := i == len(m.path)-1
		switch container := parent.(type) {
		case map[string]any:
			if parent = container[step.(string)]; isLast {
				container[step.(string)] = json.RawMessage(m.value)
			}
		case []any:
			if parent = container[step.(int)]; isLast {
				container[step.(int)] = json.RawMessage(m.value)
			}
		}
	}
	return object
}

// written is a mutation that the API server has stored, apart from its status.
type written struct {
	mutation
	kind, name, pod string
}

func (w written) encode(value any) string {
	text, _ := json.Marshal(value) // cannot fail for decoded JSON
	return strings.ReplaceAll(string(text), `"POD"`, `"`+w.pod+`"`)
}

// isRefusal reports whether the API server has not accepted a value. Before 1.31, some refusals are internal errors.
func isRefusal(err error) bool {
	return apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsInternalError(err)
}

// writeMutations creates what the API server accepts. A MountBinding uses each snapshot, workspace and policy.
func (c cluster) writeMutations(prefix string, mutations []mutation) (accepted []written) {
	const objectsPerPod = 10 // the status of each binding evaluates all others of its Pod
	var pod string
	for i, m := range mutations {
		if next := fmt.Sprint(prefix, "-mallory-", len(accepted)/objectsPerPod); next != pod {
			pod = c.pod(next, nil).Name
		}
		w := written{m, m.seed["kind"].(string), fmt.Sprint(prefix, "-", i), pod}
		object := m.object()
		object["apiVersion"], object["metadata"] = v1alpha1.GroupVersion.String(), map[string]any{"name": w.name}
		err := c.rawCreate(w.kind, w.encode(object))
		if isRefusal(err) && m.path != nil {
			continue
		}
		c.must(err)
		if !c.writeStatus(w) {
			c.must(c.rawDelete(w.kind, w.name))
			continue
		}
		accepted = append(accepted, w)
		access, mount := v1alpha1.Access{User: "mallory"}, v1alpha1.Mount{Target: w.name}
		switch w.kind {
		case "MountSnapshot":
			mount.Snapshot = &v1alpha1.SnapshotSource{Name: w.name}
		case "Workspace":
			mount.Workspace = &v1alpha1.WorkspaceSource{Name: w.name}
		case "MountPolicy":
			access.Policy, mount.Empty = w.name, &v1alpha1.EmptySource{}
		default:
			continue
		}
		c.mountsWith(access, w.name, v1alpha1.PodSelector{Name: pod}, mount)
	}
	c.Logf("the API server has accepted %d of %d objects", len(accepted), len(mutations))
	return accepted
}

// writeStatus reports false if the API server refuses a hostile value in the status.
func (c cluster) writeStatus(w written) bool {
	status, exists := w.object()["status"]
	if !exists {
		return true
	}
	err := c.rawPatch(w.kind, w.name, "status", w.encode(map[string]any{"status": status}))
	if apierrors.IsNotFound(err) { // it has expired
		return true
	}
	if isRefusal(err) && w.path != nil {
		return false
	}
	c.must(err)
	return true
}

func (c cluster) deleteMutation(w written) {
	for _, kind := range []string{w.kind, "MountBinding"} {
		if err := c.rawDelete(kind, w.name); !apierrors.IsNotFound(err) {
			c.must(err)
		}
	}
}

// removeValidation leaves only the types in the schemas of our CRDs. That simulates a validation rule that has a gap,
// an API server that applies it differently, and objects that were stored under an earlier CRD.
func (c cluster) removeValidation() {
	var strip func(schema map[string]any)
	strip = func(schema map[string]any) {
		for _, rule := range []string{"minimum", "maximum", "pattern", "minLength", "maxLength", "enum", "x-kubernetes-validations"} {
			delete(schema, rule)
		}
		if schema["type"] == "integer" {
			delete(schema, "format") // as Kubernetes 1.34 ignores it
		}
		properties, _ := schema["properties"].(map[string]any)
		for _, inner := range properties {
			strip(inner.(map[string]any))
		}
		if items, isArray := schema["items"].(map[string]any); isArray {
			strip(items)
		}
	}
	const data = `{"kind": "", "namespace": "", "name": "", "storeID": "", "owner": {"policy": ""}, "reason": ""}`
	var crds []unstructured.Unstructured
	for _, crd := range c.ownCRDs() {
		strip(schemaOf(crd))
		c.must(c.Update(c.Context(), &crd))
		crds = append(crds, crd)
	}
	for _, crd := range crds {
		kind, _, _ := unstructured.NestedString(crd.Object, "spec", "names", "kind")
		c.eventually("the new schema of "+kind, func() error {
			probe := fmt.Sprintf(`{"apiVersion": %q, "kind": %q, "metadata": {"name": "probe"}, "user": "", "allAuthors": "", "data": %s, "spec": %s}`, v1alpha1.GroupVersion, kind, data, map[string]string{
				"MountBinding": `{"pods": {"name": ""}}`, "MountPolicy": `{"namespaceSelector": {}, "allow": [{"home": {"path": ""}}]}`,
				"MountSnapshot": `{"workspace": {"name": ""}}`, "Workspace": `{"user": ""}`, "MountExport": `{"user": ""}`, "MountRestriction": `{}`, "RetainedData": `{}`,
			}[kind])
			return c.raw(http.MethodPost, kind).Param("dryRun", metav1.DryRunAll).Body([]byte(probe)).Do(c.Context()).Error()
		})
	}
}
