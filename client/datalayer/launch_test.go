package datalayer_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
)

func home(target string) grant.Mount {
	return grant.Mount{Kind: grant.KindHome, Source: "home/users/" + target, Target: target, AllowExec: true}
}

// docs/reference/mounts.md describes these cases.
func TestEachLaunchGetsTheExpectedMounts(t *testing.T) {
	attached := func(kind, delivery, target string) datalayer.Attachment {
		return datalayer.Attachment{Kind: kind, Delivery: delivery, Source: "some/" + target, Target: target, Bridge: "b7"}
	}
	for _, c := range []struct {
		launch string
		change func(*datalayer.Launch)
		want   string
	}{
		{"asks for nothing", func(*datalayer.Launch) {}, "tutorial taxi"},
		{"asks for a team's home folder", func(l *datalayer.Launch) { l.Mounts = []grant.Mount{home("team")} }, "team ada tutorial taxi"},
		{"asks for its owner's own", func(l *datalayer.Launch) { l.Mounts = []grant.Mount{home("ada")} }, "ada tutorial taxi"},
		{"asks for a dataset", func(l *datalayer.Launch) {
			l.Mounts = []grant.Mount{{Kind: grant.KindSharedFolder, Source: "data", Target: "data"}}
		}, "data tutorial taxi"},
		{"has a home folder attached", func(l *datalayer.Launch) { l.Attachments = []datalayer.Attachment{attached("files", "mount", "team")} }, "team ada tutorial taxi"},
		{"has a bucket attached", func(l *datalayer.Launch) {
			l.Attachments = []datalayer.Attachment{attached("cloud-storage", "mount", "photos")}
		}, "photos tutorial taxi"},
		{"has a folder of a computer attached", func(l *datalayer.Launch) {
			l.Attachments = []datalayer.Attachment{attached("files", "local-bridge", "thesis")}
		}, "thesis tutorial taxi"},
		{"has a database attached", func(l *datalayer.Launch) {
			l.Attachments = []datalayer.Attachment{attached("datasource", "client", "sales")}
		}, "tutorial taxi"},
		{"is a Pod made with its contents", func(l *datalayer.Launch) { l.ContentsInSpec = true }, ""},
		{"is such a Pod, and asks for a team's home folder", func(l *datalayer.Launch) {
			l.ContentsInSpec, l.Mounts = true, []grant.Mount{home("team")}
		}, "team ada"},
		{"has an owner who has no home folder", func(l *datalayer.Launch) {
			l.Home, l.Mounts = grant.Mount{}, []grant.Mount{home("team")}
		}, "team tutorial taxi"},
	} {
		l := everything()
		l.Home = home("ada")
		c.change(&l)
		got, err := datalayer.ResolveLaunch([]datalayer.Content{repository("tutorial"), bucket("taxi")}, l)
		must(t, err)
		var targets []string
		for _, m := range got.Mounts {
			targets = append(targets, m.Target)
		}
		if is := strings.Join(targets, " "); is != c.want {
			t.Errorf("a launch that %s is granted %q, want %q", c.launch, is, c.want)
		}
	}
}

func TestAnAttachmentBecomesAMountOfItsKind(t *testing.T) {
	want := map[string]grant.Kind{"files mount": grant.KindHome, "cloud-storage mount": grant.KindBucket, "volume mount": grant.KindVolume}
	for _, kind := range []string{"files", "dataset", "volume", "cloud-storage", "datasource", "data-server", "mcp", "environment"} {
		want[kind+" local-bridge"] = grant.KindBridge
		for _, delivery := range []string{"mount", "local-bridge", "materialize", "client", "environment"} {
			m, is := datalayer.Attachment{Kind: kind, Delivery: delivery, Source: "s", Target: "t", Bridge: "b7"}.Mount()
			if as, mounted := want[kind+" "+delivery]; is != mounted || m.Kind != as {
				t.Errorf("%s by %s: %q, %v", kind, delivery, m.Kind, is)
			}
		}
	}
}

func TestASandboxStartsWithoutAnUnavailableAttachment(t *testing.T) {
	bridge := datalayer.Attachment{UID: "a1", Kind: "files", Delivery: "local-bridge", Bridge: "01HB", Target: "thesis", Mode: grant.ReadOnly}
	missing, photos := bridge, datalayer.Attachment{UID: "a2", Kind: "cloud-storage", Delivery: "mount", Source: "b/photos", Target: "photos"}
	missing.Bridge = ""
	for name, c := range map[string]struct {
		attachment datalayer.Attachment
		change     func(*datalayer.Launch)
		code       grant.Code
		secret     string
	}{
		"a bridge":            {bridge, func(*datalayer.Launch) {}, "", "bridge-01hb"},
		"no bridge yet":       {missing, func(*datalayer.Launch) {}, "BRIDGE_NOT_PREPARED", ""},
		"a bucket":            {photos, func(*datalayer.Launch) {}, "", datalayer.SecretName(everything().Pod, "photos")},
		"bridges are off":     {bridge, func(l *datalayer.Launch) { l.EnabledKinds = []grant.Kind{grant.KindHome} }, "GATEWAY_KIND_OFF", ""},
		"Secrets are off":     {photos, func(l *datalayer.Launch) { l.Credentials = false }, "GATEWAY_KIND_OFF", ""},
		"both, and no bridge": {missing, func(l *datalayer.Launch) { l.Credentials, l.EnabledKinds = false, nil }, "GATEWAY_KIND_OFF", ""},
	} {
		l := everything()
		l.Attachments = []datalayer.Attachment{c.attachment}
		c.change(&l)
		got, err := datalayer.ResolveLaunch(nil, l)
		must(t, err)
		if len(got.Attachments) != 1 || got.Attachments[0].Code != c.code || len(got.Mounts) != len(got.Secrets) || (len(got.Secrets) == 1) != (c.code == "") {
			t.Errorf("%s: %+v", name, got)
		}
		if len(got.Secrets) == 1 && (got.Secrets[0].Name != c.secret || got.Mounts[0].Secret != c.secret) {
			t.Errorf("%s: the Secret is %+v, want %s", name, got.Secrets, c.secret)
		}
	}
}

func TestAVolumeAttachmentIsGrantedIfItsKindIsEnabled(t *testing.T) {
	l := everything()
	l.Credentials = false
	l.Attachments = []datalayer.Attachment{{UID: "a1", Kind: "volume", Delivery: "mount", Source: "ada-data/projects", Target: "data"}}
	got, err := datalayer.ResolveLaunch(nil, l)
	must(t, err)
	want := grant.Mount{UID: "a1", Kind: grant.KindVolume, Source: "ada-data/projects", Target: "data", Mode: grant.ReadWrite, AllowExec: true}
	if !slices.Equal(got.Mounts, []grant.Mount{want}) || got.Attachments[0].Code != "" {
		t.Errorf("enabled: %+v", got)
	}
	l.EnabledKinds = []grant.Kind{grant.KindHome}
	got, err = datalayer.ResolveLaunch(nil, l)
	must(t, err)
	if len(got.Mounts) > 0 || got.Attachments[0].Code != grant.CodeGatewayKindOff {
		t.Errorf("disabled: %+v", got)
	}
}

func TestProblemsOfALaunchAreListedByField(t *testing.T) {
	l := everything()
	l.Mounts = []grant.Mount{home("team"), {Kind: grant.KindHome, Source: "../etc", Target: "etc"}}
	l.Attachments = []datalayer.Attachment{{Kind: "files", Delivery: "mount", Source: "home/b", Target: "team"}, {Kind: "files", Delivery: "mount", Source: "home/c", Target: "."}}
	l.Home = grant.Mount{Kind: grant.KindHome, Source: "home/ada", Target: "team/ada"}
	_, err := datalayer.ResolveLaunch([]datalayer.Content{dataset("team")}, l)
	want := []string{"contents[0]", "launch.attachments[0]", "launch.attachments[1]", "launch.home", "launch.mounts[1]"}
	if fields := badFields(t, err); !slices.Equal(fields, want) {
		t.Errorf("%v, want %v", fields, want)
	}
}
