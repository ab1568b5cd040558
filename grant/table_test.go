package grant

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// declared returns the values of all constants of a type in this package's file,
// so that a constant added without a row in its table is noticed.
func declared(t *testing.T, file, typeName string) []string {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	var values []string
	ast.Inspect(parsed, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok {
			return true
		}
		if name, ok := spec.Type.(*ast.Ident); ok && name.Name == typeName {
			value, err := strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)
			if err != nil {
				t.Fatal(err)
			}
			values = append(values, value)
		}
		return true
	})
	return values
}

func TestEveryCodeHasOneRowThatExplainsIt(t *testing.T) {
	constants := declared(t, "code.go", "Code")
	shape := regexp.MustCompile(`\A(NODE_MOUNT_GATEWAY_[A-Z]+(_[A-Z]+)*|BRIDGE_NOT_PREPARED|GATEWAY_KIND_OFF)\z`)
	table := Codes()
	if len(constants) == 0 || len(table) != len(constants) {
		t.Fatalf("%d constants, %d rows", len(constants), len(table))
	}
	for i, row := range table {
		if string(row.Code) != constants[i] || !shape.MatchString(constants[i]) {
			t.Errorf("row %d is %q, the constant there is %q", i, row.Code, constants[i])
		}
		for _, sentence := range []string{row.Meaning, row.Remedy} {
			if !strings.HasSuffix(sentence, ".") || strings.Contains(sentence, ". ") {
				t.Errorf("%s: %q is not one sentence", row.Code, sentence)
			}
		}
	}
}

// A writer that waits through a code that is final waits in vain, and one that does
// not wait through one that passes takes "not yet" for "no".
func TestOnlyCodesOfWaitingAreTransient(t *testing.T) {
	for _, row := range Codes() {
		if want := row.Code == CodeNotReady || row.Code == CodeWorkspaceInUse || row.Code == CodeStoreUnavailable; row.Transient != want || row.Code.Transient() != want {
			t.Errorf("%s: transient is %v in the table and %v by the method, want %v", row.Code, row.Transient, row.Code.Transient(), want)
		}
	}
	for _, unknown := range []Code{"", "NODE_MOUNT_GATEWAY_LATER", "not_ready"} {
		if unknown.Transient() {
			t.Errorf("the unknown code %q is transient", unknown)
		}
	}
}

func TestEveryKindHasOneRowThatDescribesIt(t *testing.T) {
	constants := declared(t, "kind.go", "Kind")
	deliveries := declared(t, "kind.go", "Delivery")
	table := Kinds()
	if len(table) != len(constants) {
		t.Fatalf("%d constants, %d rows", len(constants), len(table))
	}
	for i, row := range table {
		if string(row.Kind) != constants[i] {
			t.Errorf("row %d is %q, the constant there is %q", i, row.Kind, constants[i])
		}
		if !slices.Contains(deliveries, string(row.Delivery)) || row.Summary == "" || row.SourceForm == "" || row.source == nil {
			t.Errorf("%q: incomplete row %+v", row.Kind, row)
		}
		if row.CreatesSource != (row.Kind == KindHome) {
			t.Errorf("%q: only home folders are created", row.Kind)
		}
		if (row.ChartValue == sharedVolumeValue) != (row.Delivery == DeliveryBind) || row.ChartValue == "" {
			t.Errorf("%q: binds need the claim, all else has a switch; got %q", row.Kind, row.ChartValue)
		}
		if info, ok := row.Kind.Info(); !ok || info.Kind != row.Kind {
			t.Errorf("%q is not found by Info", row.Kind)
		}
	}
	if _, ok := Kind("smb").Info(); ok {
		t.Error("Info knows a kind that the table does not have")
	}
}

func TestTheTablesBelongToTheCaller(t *testing.T) {
	Codes()[0].Meaning = "changed"
	Kinds()[0].Summary = "changed"
	if Codes()[0].Meaning == "changed" || Kinds()[0].Summary == "changed" {
		t.Error("a caller changed the table for everyone")
	}
}

func TestNamesFollowThePrefix(t *testing.T) {
	want := Names{
		Mounts: "runtime-pools.datalayer.io/node-mount-gateway-mounts",
		Ready:  "runtime-pools.datalayer.io/node-mount-gateway-ready",
		Label:  "runtime-pools.datalayer.io/node-mount-gateway",

		SaveRequests:     "runtime-pools.datalayer.io/node-mount-gateway-save-requests",
		WorkspaceReports: "runtime-pools.datalayer.io/node-mount-gateway-workspace-reports",

		Discards:       "runtime-pools.datalayer.io/node-mount-gateway-discards",
		Charges:        "runtime-pools.datalayer.io/node-mount-gateway-charges",
		Snapshots:      "runtime-pools.datalayer.io/node-mount-gateway-snapshots",
		HolderProblems: "runtime-pools.datalayer.io/node-mount-gateway-holder-problems",
		Reserve:        "runtime-pools.datalayer.io/node-mount-gateway-reserve",
	}
	if got := NamesFor(""); got != want {
		t.Errorf("default names: %+v", got)
	}
	if got := NamesFor(DefaultPrefix); got != want {
		t.Errorf("names of the default prefix: %+v", got)
	}
	if got := NamesFor("example.org/").Ready; got != "example.org/node-mount-gateway-ready" {
		t.Errorf("names of another prefix: %s", got)
	}
}
