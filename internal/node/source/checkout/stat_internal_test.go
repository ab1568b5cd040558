package checkout

import (
	"os/exec"
	"strings"
	"testing"
	"time"
)

func TestAnImplausibleCommitTimeIsReplacedByTheCurrentTime(t *testing.T) {
	const now, replaced = 1_800_000_000, 1_799_999_998
	for text, want := range map[string]int64{
		"1700000000 abab\n": 1_700_000_000, "347155200 abab\n": 347_155_200,
		"347155199": replaced, "0": replaced, "-5": replaced, "1799999999": replaced, "1900000000": replaced,
		"99999999999999999999999": replaced, "": replaced, "text": replaced,
	} {
		if got := fileTime(text, time.Unix(now, 0)).Unix(); got != want {
			t.Errorf("%q gives %d, expected %d", text, got, want)
		}
	}
}

func TestAURLCannotAddToThePublishedConfiguration(t *testing.T) {
	for _, url := range []string{`https://h/a"b;c`, `https://h/a\`, "https://h/a\"\n[core]\n\tfsmonitor = x #"} {
		j := &job{content: content{remote: remote{url: url}}}
		cmd := exec.CommandContext(t.Context(), "git", "config", "--file=-", "remote.origin.url")
		cmd.Stdin = strings.NewReader(j.publishedConfig())
		if got, err := cmd.CombinedOutput(); err != nil || string(got) != url+"\n" {
			t.Errorf("git reads %q as %q: %v", url, got, err)
		}
	}
}
