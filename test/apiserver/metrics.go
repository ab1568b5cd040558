package apiserver

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"
)

// Usage is what an API server has done, by its own metrics.
type Usage struct {
	CPU time.Duration
	// Writes counts its requests to etcd that create, update or delete an object, by resource. Leases, including
	// the API server's own, are left out, because they are renewed on a timer.
	Writes map[string]int
}

// ReadUsage returns an API server's usage since it started.
func ReadUsage(t testing.TB, admin kubernetes.Interface) Usage {
	t.Helper()
	text, err := admin.CoreV1().RESTClient().Get().AbsPath("/metrics").DoRaw(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	u := Usage{Writes: map[string]int{}}
	for line := range strings.Lines(string(text)) {
		label := func(name string) string {
			_, rest, _ := strings.Cut(line, name+`="`)
			value, _, _ := strings.Cut(rest, `"`)
			return value
		}
		value, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' ')+1:]), 64) // comments have none
		if strings.HasPrefix(line, "process_cpu_seconds_total ") {
			u.CPU = time.Duration(value * float64(time.Second))
		}
		if !strings.HasPrefix(line, "etcd_requests_total{") || label("resource") == "leases" || strings.HasPrefix(label("resource"), "apiServer") {
			continue
		}
		if operation := label("operation"); operation == "create" || operation == "update" || operation == "delete" {
			u.Writes[label("resource")] += int(value)
		}
	}
	if u.CPU == 0 || len(u.Writes) == 0 || u.Writes[""] > 0 {
		t.Fatalf("the API server's metrics have other names than expected: %+v", u)
	}
	return u
}

// Since returns the usage since an earlier reading.
func (u Usage) Since(earlier Usage) Usage {
	since := Usage{CPU: u.CPU - earlier.CPU, Writes: map[string]int{}}
	for resource, n := range u.Writes {
		if n > earlier.Writes[resource] {
			since.Writes[resource] = n - earlier.Writes[resource]
		}
	}
	return since
}

// TotalWrites returns the sum of Writes.
func (u Usage) TotalWrites() (total int) {
	for _, n := range u.Writes {
		total += n
	}
	return total
}
