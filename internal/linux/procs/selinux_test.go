package procs

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyALabelWithCategoriesIsAContainerLabel(t *testing.T) {
	for label, want := range map[string]bool{
		"system_u:system_r:container_t:s0:c1,c2\x00":            true,
		"system_u:system_r:container_t:s0:c1,c2-s0:c1,c2\x00":   true,
		"system_u:system_r:container_runtime_t:s0\x00":          false,
		"unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023": false,
		"kernel\x00":                            false,
		"cri-containerd.apparmor.d (enforce)\n": false,
		"":                                      false,
	} {
		if got := isContainerLabel(label); got != want {
			t.Errorf("%q: %v", label, got)
		}
	}
}

func TestSELinuxIsRecognisedFromProc(t *testing.T) {
	const enabled, agent = "nodev\tsysfs\nnodev\tselinuxfs\n\txfs\n", "system_u:system_r:spc_t:s0\x00"
	for _, c := range []struct {
		name, filesystems, current, other string
		on, relabels                      bool
	}{
		{"without it", "nodev\tsysfs\nnodev\ttmpfs\n\text4\n", "unconfined\n", "", false, false},
		{"no labels", enabled, agent, "system_u:system_r:unconfined_service_t:s0\x00", true, false},
		{"labelled containers", enabled, agent, "system_u:system_r:container_t:s0:c1,c2\x00", true, true},
		{"no policy loaded", enabled, "kernel\x00", "kernel\x00", false, false},
		{"a filesystem of a similar name", "nodev\tnotselinuxfs\n", "x:y:z", "", false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			proc := t.TempDir()
			for name, text := range map[string]string{"filesystems": c.filesystems, "self/attr/current": c.current, "7/attr/current": c.other} {
				file := filepath.Join(proc, name)
				if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			if on, relabels, err := New(proc).SELinux(); err != nil || on != c.on || relabels != c.relabels {
				t.Errorf("SELinux: %v, %v, %v", on, relabels, err)
			}
		})
	}
	if _, _, err := New(t.TempDir()).SELinux(); err == nil {
		t.Error("a /proc without filesystems passes for one without SELinux")
	}
}
