package crowd

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"strconv"
	"strings"
	"sync"

	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// identity is what distinguishes a workspace from its clones.
type identity struct{ name, uid, storeID, user string }

// clones are the simulated objects of one kind. They are immutable.
type clones struct {
	original   identity
	object     string // the JSON of the original Workspace, or of its RetainedData
	identities []identity
	byName     map[string]identity // by the name of the simulated object
}

// Simulated returns the name and the user of a simulated idle workspace.
func Simulated(i int) (name, user string) {
	return fmt.Sprintf("conversation-%024d", i), fmt.Sprintf("user-%06d@example.org", i/PerUser)
}

// createOriginals creates a workspace that has been used, and another that has also been deleted, and clones them.
func (c *Crowd) createOriginals() (workspaces, retained *clones) {
	createUsed := func(name string) *v1alpha1.Workspace {
		w := c.Create(name, c.Ordinary("original-user"))
		pod := c.Mount(w)
		c.Save(w, pod)
		c.Unmount(w, pod)
		return w
	}
	idle, deleted := createUsed("original-idle"), createUsed("original-deleted")
	c.patch(idle, `{"metadata": {"annotations": {%q: "now"}}, "spec": {"idleTTLSeconds": 2592000}}`, v1alpha1.CheckAnnotation)
	c.await("the check and the TTL", idle, func() bool {
		return idle.Status.Check.Request != "" && idle.ReadyCondition().ObservedGeneration == idle.Generation
	})
	return c.clone(idle, idle, 0, c.Workspaces), c.clone(deleted, c.deleteAndRetain(deleted), c.Workspaces, c.Retained)
}

// clone returns count clones of an object that shows the workspace w. Their numbers start at first.
func (c *Crowd) clone(w *v1alpha1.Workspace, object client.Object, first, count int) *clones {
	kind, err := c.API.GroupVersionKindFor(object)
	c.must(err)
	object.GetObjectKind().SetGroupVersionKind(kind)
	text, err := json.Marshal(object)
	c.must(err)
	all := &clones{original: identity{w.Name, string(w.UID), w.Status.StoreID, w.Spec.User}, object: string(text), byName: map[string]identity{}}
	for i := first; i < first+count; i++ {
		next := identity{uid: fmt.Sprintf("00000000-0000-0000-0000-%012d", i)}
		next.name, next.user = Simulated(i)
		next.storeID = fmt.Sprintf("%s%016x", catalog.IDPrefix(records.KindWorkspace, next.name), i)
		all.identities = append(all.identities, next)
		all.byName[all.rename(object.GetName(), next)] = next
	}
	return all
}

// rename replaces the identity of the original in a text.
func (c *clones) rename(text string, to identity) string {
	text = strings.ReplaceAll(text, c.original.name, to.name)
	text = strings.ReplaceAll(text, c.original.uid, to.uid)
	text = strings.ReplaceAll(text, c.original.storeID, to.storeID)
	return strings.ReplaceAll(text, c.original.user, to.user)
}

// paddedAPI is a proxy that lists the clones before the real objects, and serves each clone by its name.
type paddedAPI struct {
	server http.Handler
	clones sync.Map // from the name of a resource to its *clones
}

func (c *Crowd) newPaddedAPI() *paddedAPI {
	address, err := url.Parse(c.Admin.Host)
	c.must(err)
	server := httputil.NewSingleHostReverseProxy(address)
	server.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	server.Transport, err = rest.TransportFor(c.Admin)
	c.must(err)
	return &paddedAPI{server: server}
}

// ServeHTTP implements http.Handler. A write to a clone succeeds, and changes nothing.
func (a *paddedAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	parent, last := path.Split(strings.TrimSuffix(r.URL.Path, "/status"))
	if all, isPadded := a.clones.Load(last); isPadded && r.URL.Query().Has("limit") {
		a.servePage(w, r, all.(*clones))
		return
	}
	if found, isPadded := a.clones.Load(path.Base(parent)); isPadded {
		all := found.(*clones)
		if clone, isClone := all.byName[last]; isClone {
			respond(w, all.rename(all.object, clone))
			return
		}
	}
	a.server.ServeHTTP(w, r)
}

// servePage responds with one page of a list. After a page of clones, the continue token is the next clone's index.
func (a *paddedAPI) servePage(w http.ResponseWriter, r *http.Request, all *clones) {
	query := r.URL.Query()
	token := query.Get("continue")
	first, err := strconv.Atoi(token)
	switch {
	case err != nil && token != "": // The token is the API server's.
		a.server.ServeHTTP(w, r)
	case first == len(all.identities):
		query.Del("continue")
		r.URL.RawQuery = query.Encode()
		a.server.ServeHTTP(w, r)
	default:
		limit, _ := strconv.Atoi(query.Get("limit")) // client-go sends a number
		end := min(first+limit, len(all.identities))
		var items []string
		for _, clone := range all.identities[first:end] {
			items = append(items, all.rename(all.object, clone))
		}
		respond(w, fmt.Sprintf(`{"metadata": {"continue": "%d"}, "items": [%s]}`, end, strings.Join(items, ",")))
	}
}

func respond(w http.ResponseWriter, body string) {
	w.Header().Set("Content-Type", "application/json")
	_, _ = io.WriteString(w, body) // It fails if the controller has been killed.
}
