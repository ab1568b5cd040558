package teams_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

// keysPolicies are those of two services with the same patterns. Authors may use the first one too.
const keysPolicies = `
for name in keys other-keys; do sed s/NAME/$name/ <<'END' | kubectl apply -f -
apiVersion: mounts.datalayer.io/v1alpha1
kind: MountPolicy
metadata: {name: NAME}
spec:
  namespaceSelector: {}
  allow:
    - {secret: {name: "$(user)-keys"}}
    - {secret: {name: "$(metadata.labels['example.org/project'])-token"}}
    - {git: {url: "https://example.org/*", secretNames: ["$(user)-keys", "$(user)-web-keys", ci-keys]}}
    - {bucket: {name: lake, secretNames: ["$(user)-keys"]}}
    - {bridge: {uid: "*", secretNames: ["$(user)-keys", "bridge-$(user)"]}, readOnly: false}
END
done
kubectl patch clusterrole use-team-policies --type json -p '[{"op": "add", "path": "/rules/0/resourceNames/-", "value": "keys"}]'
kubectl create role label -n red --verb patch --resource pods
kubectl create rolebinding label -n red --role label --serviceaccount hub:hub`

const notTheOwner = "does not name this owner"

func ownedBy(user, policies string) map[string]string {
	return map[string]string{"mounts.datalayer.io/user": user, "mounts.datalayer.io/policy": policies}
}

// createSecret creates a mountable Secret whose token is its name.
func (c *cluster) createSecret(t *testing.T, namespace, name string, annotations map[string]string) *corev1.Secret {
	t.Helper()
	s := &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: map[string]string{v1alpha1.MountableLabel: "true"}, Annotations: annotations},
		StringData: map[string]string{"token": name, "mount-token": name, "relay-url": "wss://relay.example.org"},
	}
	must(t, c.admin.Create(t.Context(), s))
	return s
}

func secretFiles(name string) v1alpha1.Mount {
	return v1alpha1.Mount{Secret: &v1alpha1.SecretSource{Name: name}}
}

func privateRepository(secret string) v1alpha1.Mount {
	return v1alpha1.Mount{Git: &v1alpha1.GitSource{URL: "https://example.org/app", Commit: strings.Repeat("a", 40), SecretName: secret}}
}

// bind requests a mount for Ada's Pod. The binding has the name of its target.
func (c *cluster) bind(t *testing.T, target string, who v1alpha1.Access, m v1alpha1.Mount) *v1alpha1.MountBinding {
	t.Helper()
	m.Target = target
	o := request(ada(), "", c.pod(t, "red", "ada"), m)
	o.Name, o.Spec.Access = target, who
	api := c.admin
	if who.Author != nil {
		api = c.as(t, ada())
	}
	must(t, api.Create(t.Context(), o))
	return o
}

// tokenOf returns what a node agent would read for the result of bind, or "".
func (c *cluster) tokenOf(t *testing.T, o *v1alpha1.MountBinding) string {
	t.Helper()
	entries := c.granted(t, c.pod(t, "red", "ada"))
	i := slices.IndexFunc(entries, func(m grant.Mount) bool { return m.Target == o.Name })
	if i < 0 {
		return ""
	}
	var s corev1.Secret
	must(t, client.IgnoreNotFound(c.admin.Get(t.Context(), client.ObjectKey{Namespace: "red", Name: entries[i].Secret}, &s)))
	return string(s.Data["mount-token"])
}

func (c *cluster) awaitToken(t *testing.T, o *v1alpha1.MountBinding, want string) {
	t.Helper()
	await.Until(t, fmt.Sprintf("the token %q at %s", want, o.Name), func() bool { return c.tokenOf(t, o) == want })
}

// expectNoToken waits until the result of bind is refused with a message.
func (c *cluster) expectNoToken(t *testing.T, o *v1alpha1.MountBinding, message string) {
	t.Helper()
	await.Until(t, "the refusal of "+o.Name, func() bool {
		must(t, c.admin.Get(t.Context(), client.ObjectKeyFromObject(o), o))
		return strings.Contains(fmt.Sprint(o.Status.Conditions), message) || c.tokenOf(t, o) != ""
	})
	if token := c.tokenOf(t, o); token != "" {
		t.Errorf("%s: %s has received the Secret %s", o.Name, o.Spec.UserName(), token)
	}
}

// secretsNameTheirOwner puts all mounts into one Pod, so the rightful copies of a Secret exist during the attacks.
func (f *fleet) secretsNameTheirOwner(t *testing.T) {
	f.shell(t, keysPolicies, "")
	must(t, f.as(t, hub()).Patch(t.Context(), f.pod(t, "red", "ada"), mergePatch(`{"metadata": {"labels": {"example.org/project": "openai"}}}`)))
	for _, name := range []string{"openai-keys", "openai-token", "bridge-openai", "ci-keys"} {
		f.createSecret(t, "red", name, nil)
	}
	adas := f.createSecret(t, "red", "ada-keys", ownedBy("ada", "hub,keys"))
	f.createSecret(t, "red", "ada-web-keys", ownedBy("ada-web", "keys"))
	f.createSecret(t, "red", "bob-keys", map[string]string{v1alpha1.AuthorAnnotation: "bob"})
	as := func(name string) v1alpha1.Access { return v1alpha1.Access{Policy: "keys", User: name} }
	own := f.bind(t, "own", as("ada"), secretFiles("ada-keys"))
	f.awaitToken(t, own, "ada-keys")
	f.awaitToken(t, f.bind(t, "listed", as("ci"), privateRepository("ci-keys")), "ci-keys")

	base := &v1alpha1.WorkspaceTemplate{}
	base.Git = privateRepository("openai-keys").Git
	byAuthor := f.bind(t, "author", v1alpha1.Access{Policy: "keys", Author: authored("ada").Author}, secretFiles("ada-keys"))
	for _, attack := range []*v1alpha1.MountBinding{
		f.bind(t, "files", as("openai"), secretFiles("openai-keys")),
		f.bind(t, "git", as("openai"), privateRepository("openai-keys")),
		f.bind(t, "bucket", as("openai"), v1alpha1.Mount{Bucket: &v1alpha1.BucketSource{Name: "lake", SecretName: "openai-keys"}, ReadOnly: new(true)}),
		f.bind(t, "bridge", as("openai"), v1alpha1.Mount{Bridge: &v1alpha1.BridgeSource{UID: "b", SecretName: "openai-keys"}}),
		f.bind(t, "base", as("openai"), v1alpha1.Mount{Workspace: &v1alpha1.WorkspaceSource{Name: "private", Template: base}}),
		f.bind(t, "label", as("eve"), secretFiles("openai-token")),
		f.bind(t, "wide-policy", v1alpha1.Access{User: "openai"}, secretFiles("$(user)-keys")),
		f.bind(t, "other-service", v1alpha1.Access{Policy: "other-keys", User: "ada"}, secretFiles("ada-keys")),
		f.bind(t, "namesake", as("bob"), secretFiles("bob-keys")),
		byAuthor,
		f.bind(t, "longer-name", as("ada"), privateRepository("ada-web-keys")),
		f.bind(t, "credential-as-files", as("ci"), secretFiles("ci-keys")),
	} {
		f.expectNoToken(t, attack, notTheOwner)
	}
	f.expectNoToken(t, f.bind(t, "implied", as("openai"), v1alpha1.Mount{Bridge: &v1alpha1.BridgeSource{UID: "openai"}}), "set secretName")
	f.awaitToken(t, f.bind(t, "longer-names-own", as("ada-web"), secretFiles("ada-web-keys")), "ada-web-keys")

	f.patch(t, adas, `{"metadata": {"annotations": {"mounts.datalayer.io/user": null, "mounts.datalayer.io/author": "ada"}}}`)
	f.awaitToken(t, own, "")
	f.awaitToken(t, byAuthor, "ada-keys")

	must(t, f.admin.DeleteAllOf(t.Context(), &v1alpha1.MountBinding{}, client.InNamespace("red")))
	f.run(t, user{}, 0, "delete-user openai", `1 object of "openai" deleted`)
	f.awaitGrant(t, f.pod(t, "red", "ada"))
	must(t, f.admin.DeleteAllOf(t.Context(), &corev1.Secret{}, client.InNamespace("red")))
}
