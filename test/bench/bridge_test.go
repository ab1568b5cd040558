package bench

import "fmt"

func (r *report) bridge(m map[string]measured) {
	r.say(`
## A laptop's folder

Seconds for three runs (speedup over sshfs, which caches attributes for 20 s). All components share the cores.

- *read*, *write*: a 32 MiB file.
- *find*: 1,000 files.
- *status*: %[1]sgit status%[1]s twice, on 100 files.
- *read small*: %[1]star%[1]s of 100 files. *write small*: create and remove 50 files.
`, "`")
	r.table("RTT", "read", "write", "find", "status", "read small", "write small")
	for _, distance := range []string{"0ms", "40ms"} {
		cells := []any{distance}
		for _, job := range []string{"read", "write", "find", "status", "read-small", "write-small"} {
			v := m[distance+"/"+job]
			cells = append(cells, fmt.Sprintf("%.2f (%.1f)", v["s"], v["speed/sshfs"]))
		}
		r.row(cells...)
	}
}
