package share

import (
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// shareBesideCache shares a folder in which "linked" is a hard link to ../cache, and "file" has one
// link.
func shareBesideCache(t *testing.T) (*hostilePeer, string) {
	t.Helper()
	dir := filepath.Join(runScript(t, t.TempDir(), "mkdir shared; echo old >cache; ln cache shared/linked; echo old >shared/file"), "shared")
	return newHostilePeer(t, open(t, dir, false)), dir
}

func handleModifications(handle wire.FileRef) []wire.Request {
	return []wire.Request{
		writeRequest(handle, "new"),
		{Operation: wire.OpAllocate, At: handle, Size: 100},
		setAttrRequest(handle, wire.AttrSize), setAttrRequest(handle, wire.AttrMode),
	}
}

func TestAFileWithAnOutsideHardLinkIsNotChanged(t *testing.T) {
	p, dir := shareBesideCache(t)
	p.refused(modifications("linked")...)
	p.allowed(linkRequest("linked", "second"))
	p.refused(modifications("second")...)
	p.allowed(entryRequest(wire.OpUnlink, "second"))

	handle := p.allowed(openRequest("linked", wire.FlagRead))
	decoy := wire.FileRef{Handle: handle.Handle, Path: "file"}
	p.refused(setAttrRequest(decoy, wire.AttrMode))
	_ = p.try(setAttrRequest(wire.FileRef{Handle: p.allowed(openRequest("file", wire.FlagRead)).Handle, Path: "linked"}, wire.AttrMtime))
	p.allowed(renameRequest("file", "linked")) // replacing the file is the way to change it
	p.refused(handleModifications(handle)...)
	p.allowed(modifications("linked")...)
	runScript(t, dir, `test "$(cat ../cache)" = old; test ! -x ../cache; test "$(stat -c %Y ../cache)" != 0`)
}

func TestAnOpenFileThatGainsAnOutsideHardLinkIsNotChanged(t *testing.T) {
	for name, removal := range map[string]wire.Request{"unlink": entryRequest(wire.OpUnlink, "file"), "rename": renameRequest("linked", "file")} {
		t.Run(name, func(t *testing.T) {
			p, dir := shareBesideCache(t)
			handle := p.allowed(linkRequest("file", "second"), openRequest("file", wire.FlagWrite))
			runScript(t, dir, "ln file ../backup")
			p.refused(handleModifications(handle)...)
			p.allowed(entryRequest(wire.OpUnlink, "second"))
			p.refused(handleModifications(handle)...)
			p.allowed(removal)
			p.refused(handleModifications(handle)...)
		})
	}
}

func TestHardLinksThatTheSandboxMadeAreWritable(t *testing.T) {
	p, dir := shareBesideCache(t)
	handle := p.allowed(openRequest("file", wire.FlagWrite))
	for _, change := range []wire.Request{
		linkRequest("file", "b"), linkRequest("b", "c"), renameRequest("b", "c"), entryRequest(wire.OpUnlink, "b"), renameRequest("linked", "c"),
	} {
		p.allowed(change)
		p.allowed(modifications("file")...)
		p.allowed(handleModifications(handle)...)
	}
	runScript(t, dir, "ln file pair")
	p.allowed(entryRequest(wire.OpUnlink, "pair"))
	p.allowed(writeRequest(p.allowed(openRequest("file", wire.FlagWrite)), "the only link"))
}

func TestLinksThatTheUserMovesOutsideAreNoticed(t *testing.T) {
	for name, script := range map[string]string{"moved": "mv file ../out", "replaced": "rm file; ln second ../out"} {
		t.Run(name, func(t *testing.T) {
			p, dir := shareBesideCache(t)
			handle := p.allowed(linkRequest("file", "second"), openRequest("second", wire.FlagWrite))
			runScript(t, dir, script)
			p.refused(modifications("second")...)
			p.refused(handleModifications(handle)...)
		})
	}
	p, dir := shareBesideCache(t)
	handle := p.allowed(openRequest("file", wire.FlagWrite))
	runScript(t, dir, "ln file ../out; rm file")
	p.refused(handleModifications(handle)...)
}

func TestOwnLinksStayWritableWhenTheyAreMovedOrRemoved(t *testing.T) {
	p, _ := shareBesideCache(t)
	handle := p.allowed(entryRequest(wire.OpMkdir, "a"), linkRequest("file", "a/x"), openRequest("file", wire.FlagWrite))
	for _, change := range []wire.Request{renameRequest("a/x", "a/y"), renameRequest("a", "b"), entryRequest(wire.OpUnlink, "file")} {
		p.allowed(change, writeRequest(handle, "new"))
	}
}
