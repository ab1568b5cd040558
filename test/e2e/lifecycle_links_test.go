package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/node"
)

func withLinks(r *client.Runtime) { withWait(r); r.Links = true }

// showsLinks checks that a Pod's home directory has a link for each mount.
func showsLinks(t *testing.T, w *world, class string) {
	p := w.run(t, pooled(t, "linked", func(r *client.Runtime) { withLinks(r); r.RuntimeClass = class }))
	shows := func(want string) {
		t.Helper()
		must(t, node.Until(within(t, time.Minute), "the home folder to show "+want, func(context.Context) error {
			if got := strings.TrimSpace(w.in(t, p, "find", "/home/jovyan", "-type", "l")); got != want {
				return fmt.Errorf("it shows %q", got)
			}
			return nil
		}))
	}
	w.mustGrant(t, p, home("ada"))
	shows("/home/jovyan/ada")
	w.in(t, p, "sh", "-c", "echo kept >/home/jovyan/ada/linked && cat /mnt/datalayer/ada/linked")
	w.grant(t, p) // gVisor may still have the mount in its cache
	shows("")
	w.remove(t, p)
}

func linked(t *testing.T, w *world) {
	showsLinks(t, w, "")
	// The Pod's status shows why a container with an unwritable home directory does not start.
	p := w.create(t, pooled(t, "homeless", func(r *client.Runtime) { withLinks(r); r.Home = "/etc" }))
	_, err := w.WaitPod(within(t, time.Minute), p.Namespace, p.Name, func(p *corev1.Pod) error {
		if s := fmt.Sprint(p.Status.ContainerStatuses); !strings.Contains(s, "cannot create links in /etc") {
			return fmt.Errorf("its containers: %s", s)
		}
		return nil
	})
	must(t, err)
}
