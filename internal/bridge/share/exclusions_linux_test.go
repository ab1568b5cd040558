package share

import (
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// thesis creates a folder in a new home directory, which also becomes the working directory.
func thesis(t *testing.T) (home, dir string) {
	t.Helper()
	home = runScript(t, t.TempDir(), `mkdir "my thesis"; ln -s "my thesis" alias; cd "my thesis"
		mkdir -p config build sub "app/[id]"; ln -s config link
		touch .env sub/.env sub/build config/keys config/a.pem "app/[id]/page" "#draft#" '!urgent' a,b "my keys" café "it's'"`)
	t.Setenv("HOME", home)
	t.Chdir(home)
	return home, filepath.Join(home, "my thesis")
}

// hiddenBy returns the topmost paths that the exclusions hide.
func hiddenBy(t *testing.T, dir string, texts ...string) (hidden []string, err error) {
	t.Helper()
	f := open(t, dir, true)
	var exclusions []Exclusion
	for _, text := range texts {
		exclusions = append(exclusions, Exclusion{Text: text, Source: "--exclude"})
	}
	if err := f.Hide(exclusions); err != nil {
		return nil, err
	}
	err = fs.WalkDir(os.DirFS(dir), ".", func(at string, entry fs.DirEntry, err error) error {
		if f.isExcluded(at, entry.IsDir()) && !f.isExcluded(filepath.Dir(at), true) {
			hidden = append(hidden, at)
		}
		return err
	})
	return hidden, err
}

func TestAnExclusionHidesExactlyWhatItNames(t *testing.T) {
	home, dir := thesis(t)
	dragged := strings.ReplaceAll(dir, " ", `\ `)
	for want, texts := range map[string][]string{
		".env sub/.env": {".env", ".ENV", ".env/", " .env\t", "'.env'", "“.env”", "\ufeff.env\u00a0", "**/.env", `\.env`},
		".env": {
			"./.env", "/.env", `.\.env`, ".//.env", "sub/../.env", dir + "/.env", dragged + "/.env", home + "/alias/.env",
			"~/my thesis/.env", `~\my thesis\.env`, "my thesis/.env", "./my thesis/.env", "../my thesis/.env", "alias/.env",
		},
		"config":       {"config/", "./config/", `config\`, "config/.", "config//"},
		"config/keys":  {`config\keys`, "config/./keys", "link/keys", "./config/k*"},
		"config/a.pem": {`config\*.pem`, dir + "/config/*.pem"},
		"build":        {"build/"},
		"link":         {"link/"},
		"app/[id]":     {"app/[id]", "./app/[id]/", `app\[id]`, `app/\[id\]`, dir + "/app/[id]"},
		"#draft#":      {"#draft#", `\#draft#`, `\#draft\#`},
		"!urgent":      {"!urgent", `\!urgent`},
		"a,b":          {"a,b", `a\,b`, "a[,]b"},
		"my keys":      {"my keys", `my\ keys`, `"my keys"`},
		"café":         {"cafe\u0301", "./CAFÉ"},
		"it's'":        {"it's'"},
		"":             {"later", "/var/log/", "Later Notes", "later[,]notes", "*$py.class", "~$*", "*~"},
	} {
		for _, text := range texts {
			if hidden, err := hiddenBy(t, dir, text); err != nil || strings.Join(hidden, " ") != want {
				t.Errorf("%q hides %q, %v; want %q", text, hidden, err, want)
			}
		}
	}
	if hidden, err := hiddenBy(t, dir, ".env", "!./.env"); err != nil || !slices.Equal(hidden, []string{"sub/.env"}) {
		t.Errorf("with a negation, %q is hidden, %v", hidden, err)
	}
}

func TestAnExclusionThatWouldHideNothingIsRefused(t *testing.T) {
	home, dir := thesis(t)
	for want, texts := range map[string][]string{
		"empty":              {"", " ", `""`},
		"whole folder":       {".", "./", "/", dir, dir + "/", "~/my thesis"},
		"outside the folder": {"..", "../.env", `..\.env`, "~", "~/.env", home + "/my tesis/.env", "/mnt/datalayer/my thesis/.env"},
		"own flag or line":   {".env,*.pem", ".env, later", ".env,", ".env;later", "*.{pem,key}", `".env","later"`, ".env later", "- ./.env", ".env\tlater"},
		"comment":            {".env # keys"},
		"variable":           {"$HOME/my thesis/.env", "$PWD/.env", `%USERPROFILE%\.env`, "~ada/.env", `$env:HOME\.env`},
		"another computer":   {`C:\thesis\.env`, "file://" + dir + "/.env"},
		"regular expression": {`^\.env$`},
		"UTF-8":              {"caf\xe9", ".\x00e\x00n\x00v\x00"},
		"unusual space":      {"my\u00a0keys"},
		"bracket":            {"[a-"},
	} {
		for _, text := range texts {
			if hidden, err := hiddenBy(t, dir, text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q hides %q, %v; want an error about %q", text, hidden, err, want)
			}
		}
	}
}

func TestAnyMixOfSpellingsHidesItsFile(t *testing.T) {
	home, dir := thesis(t)
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(options ...string) string { return options[random.IntN(len(options))] }
	for range 500 {
		file := pick(".env", "config", "config/keys", "app/[id]/page", "#draft#", "a,b", "my keys", "café")
		text := pick("", "./", "/", ".//", "sub/../", dir+"/", home+"/alias/", "~/my thesis/", "my thesis/") + pick(file, strings.ToUpper(file)) + pick("", "/")
		quote := pick("", `"`, "'")
		text = pick("", " ", "\ufeff") + quote + strings.ReplaceAll(text, "/", pick("/", `\`)) + quote + pick("", " ", "\t")
		if hidden, err := hiddenBy(t, dir, text); !slices.Contains(hidden, file) {
			t.Errorf("%q hides %q, %v; want %s", text, hidden, err, file)
		}
	}
}
