package controllercmd

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

const (
	toolsDigest   = "sha256:1111111111111111111111111111111111111111111111111111111111111111"
	toolsByTag    = "image/example.org/tools"
	toolsByDigest = toolsByTag + "@" + toolsDigest
)

// reportDigest annotates a holder as the agent does.
func (h holding) reportDigest(p *corev1.Pod, digest string) {
	h.Helper()
	h.must(h.Patch(h.Context(), p, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%q}}}`, holder.DigestAnnotation, digest))))
}

// shareHolder returns a holder of toolsByTag that serves a second Pod by digest. The digest's own holder is created first,
// because its deletion shows that the controller has seen both the grant and the report.
func (h holding) shareHolder(node string) (shared, byTag, byDigest *corev1.Pod) {
	h.Helper()
	byTag, byDigest = h.tenant("by-tag", node, toolsByTag), h.tenant("by-digest", node, toolsByDigest)
	shared = h.run(h.waitForHolders(toolsByTag, 1)...)[0]
	h.waitForHolders(toolsByDigest, 1)
	h.reportDigest(shared, toolsDigest)
	h.waitForHolders(toolsByDigest, 0)
	return shared, byTag, byDigest
}

func tagAndDigest(h holding) {
	shared, _, _ := h.shareHolder("a")

	account, secret := h.newTenant("account", "a"), h.newTenant("secret", "a")
	account.Spec.ServiceAccountName = "other"
	secret.Spec.ImagePullSecrets = []corev1.LocalObjectReference{{Name: "other"}}
	strangers := []*corev1.Pod{account, secret, h.newTenant("node", "b")}
	for _, p := range strangers {
		h.launch(p, toolsByDigest)
	}
	h.waitForHolders(toolsByDigest, len(strangers))
	const otherRepository = "image/example.org/other@" + toolsDigest
	h.tenant("repository", "a", otherRepository)
	h.waitForHolders(otherRepository, 1)
	elsewhere := h.newHolding()
	elsewhere.tenant("namespace", "a", toolsByDigest)
	elsewhere.waitForHolders(toolsByDigest, 1)

	// The digest gets its own holder if the agent withdraws its report, or the shared holder ends.
	h.reportDigest(shared, "")
	h.waitForHolders(toolsByDigest, len(strangers)+1)
	h.reportDigest(shared, toolsDigest)
	h.waitForHolders(toolsByDigest, len(strangers))
	h.must(h.Delete(h.Context(), shared))
	h.waitForHolders(toolsByDigest, len(strangers)+1)
}

func sharedHolderIsCharged(h holding) {
	ada := h.limited("one-holder", v1alpha1.Totals{Holders: new(int32(1))})
	tenant := h.tenant("ada", "a")
	h.bindImages(ada, tenant, "tools")
	h.reportDigest(h.waitForHolders(toolsByTag, 1)[0], toolsDigest)
	h.runObserved(tenant, toolsByTag)
	var o v1alpha1.MountBinding
	h.must(h.Get(h.Context(), client.ObjectKeyFromObject(tenant), &o))
	h.edit(&o, func() {
		o.Spec.Mounts = []v1alpha1.Mount{
			{Target: "tools", Image: &v1alpha1.ImageSource{Reference: "example.org/tools@" + toolsDigest}},
			{Target: "more", Image: &v1alpha1.ImageSource{Reference: "example.org/more"}},
		}
	})
	h.waitForProblem(tenant, "image/example.org/more", grant.CodeLimitExceeded, "uses 1 of the 1 that limits.holders")
	h.waitForHolders(toolsByTag, 1)
	h.expectHolderCount(1)
}

func idleHoldersOfANode(h holding) {
	node := h.newNode().Name
	_, tenant, _ := h.shareHolder(node)
	h.grant(tenant)
	source := func(task int) string { return fmt.Sprint("image/example.org/task:", task) }

	// The oldest holder is used until the end, and in another namespace.
	other := h.newHolding()
	long := other.tenant("long", node, source(0))
	other.runObserved(long, source(0))
	const inUse = defaultMaxIdleHolders + 2
	for task := 1; task <= inUse; task++ {
		h.grant(tenant, source(task))
		h.runObserved(tenant, source(task))
	}
	h.waitForHolders(source(1), 0)
	other.grant(long)
	h.waitForHolders(source(2), 0)

	other.waitForHolders(source(0), 1)
	h.waitForHolders(toolsByTag, 1)
	for task := 3; task <= inUse; task++ {
		h.waitForHolders(source(task), 1)
	}
}

func expiredTag(h holding, restart func(args ...string)) {
	shared, byTag, byDigest := h.shareHolder("a")
	restart("--holder-linger=50ms")
	h.grant(byTag)
	hasExpired := func(p *corev1.Pod) bool { return p.UID == shared.UID && podinfo.ReadHolder(p).TagExpired }
	h.waitForHolder(toolsByTag, hasExpired)
	h.waitForHolders(toolsByDigest, 0)

	// The tag is resolved again. If it has not moved, the digest still keeps only one of the two holders.
	h.grant(byTag, toolsByTag)
	for _, p := range h.waitForHolders(toolsByTag, 2) {
		if p.UID != shared.UID {
			h.reportDigest(h.run(p)[0], toolsDigest)
		}
	}
	h.grant(byTag)
	h.waitForHolder(toolsByTag, hasExpired)
	h.grant(byDigest)
	h.waitForHolders(toolsByTag, 0)
}
