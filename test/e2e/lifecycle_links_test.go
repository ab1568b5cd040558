package e2e_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/node"
)

func withLinks(r *client.Runtime) { r.LinkImage = os.Getenv(imageEnv) }

// linked is a Pod whose home folder shows what is mounted.
func linked(t *testing.T, w *world) {
	p := w.run(t, pooled(t, "linked", withLinks))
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
	w.mustGrant(t, p)
	shows("")
	w.remove(t, p)

	// Who looks at a Pod with a home folder that is none sees why it does not start.
	p = w.create(t, pooled(t, "homeless", func(r *client.Runtime) { withLinks(r); r.Home = "/etc" }))
	_, err := w.WaitPod(within(t, time.Minute), p.Namespace, p.Name, func(p *corev1.Pod) error {
		if s := fmt.Sprint(p.Status.ContainerStatuses); !strings.Contains(s, "cannot create links in /etc") {
			return fmt.Errorf("its containers: %s", s)
		}
		return nil
	})
	must(t, err)
}
