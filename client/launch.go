package client

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
)

// Launch is somebody's sandbox: the Pod that is to be theirs, and what they bring.
type Launch struct {
	// Pod owns the Secrets of the mounts that need one. Its uid is part of their
	// names.
	Pod Pod
	// HasContents: the Pod was made with the environment's contents in its spec, and
	// would have each of them twice. Those of a pool were not.
	HasContents bool
	// Serves are the kinds that the deployment's agents serve.
	Serves []grant.Kind
	// Credentials: the agents may read the Secrets that grants name.
	Credentials bool
	// Mode narrows all contents; empty leaves to each what it permits.
	Mode grant.Mode
	// Mounts are those that were asked for, such as a team's home folder.
	Mounts []grant.Mount
	// Home is the owner's own home folder, of kind files. It is granted beside any
	// other home folder, and never alone: who asked for none gets none.
	Home grant.Mount
	// Attachments are what the owner has attached in the Contents service.
	Attachments []Attachment
}

// Granted is what a launch comes to.
type Granted struct {
	// Mounts are all that the Pod is to be granted: the launch's own, then the
	// contents, clean.
	Mounts []grant.Mount
	// Secrets have to be there before the mounts are granted: see [OwnSecret].
	Secrets []SecretNeeded
	// Unserved are the contents that are right and yet cannot be granted here. A
	// launch that has any needs a Pod of its own, made with them.
	Unserved []Unserved
	// Attachments are those of the launch, with a code where the sandbox starts
	// without one: see [Client.Tell].
	Attachments []Attachment
}

// SecretNeeded is a Secret that a mount names.
type SecretNeeded struct {
	Target string
	Kind   grant.Kind
	Name   string // of the Secret, in the Pod's namespace
}

// Unserved is a content that no agent of the deployment would mount, because of its
// kind or the Secret that it needs.
type Unserved struct {
	Index   int // of the content
	Kind    grant.Kind
	Refusal grant.Refusal // what an agent would answer
}

// errNoPod: the names of Secrets would be the same for every Pod.
var errNoPod = errors.New("some mounts need Secrets, and the Pod that is to own them is not named with its uid")

// Grants is everything that a launch's Pod is granted, by two rules:
//
//   - An environment's contents are its promise. They are granted whatever else the
//     launch asks for.
//   - A launch that mounts any home folder has its owner's own too. One that mounts
//     none gets none.
//
// What a content permits and what the launch asks for narrow each other, and data is
// never executable.
//
// The error is a [*ContentError] with every problem, or says that a Secret needs
// the Pod's uid.
func Grants(contents []Content, launch Launch) (Granted, error) {
	w := wanted{launch: launch, taken: make(map[string]string)}
	if !slices.Contains([]grant.Mode{"", grant.ReadOnly, grant.ReadWrite}, mode(launch.Mode)) {
		w.problem("launch.mode", grant.CodeInvalidGrant, `mode is neither "ro" nor "rw"`)
	}
	for i, m := range launch.Mounts {
		w.own(fmt.Sprintf("launch.mounts[%d]", i), m)
	}
	for i, a := range launch.Attachments {
		w.attach(fmt.Sprintf("launch.attachments[%d]", i), a)
	}
	w.home()
	if !launch.HasContents {
		for i, c := range contents {
			w.content(i, c)
		}
	}
	if len(w.problems) > 0 {
		return Granted{}, &ContentError{Problems: w.problems}
	}
	if len(w.granted.Secrets) > 0 && launch.Pod.UID == "" {
		return Granted{}, errNoPod
	}
	return w.granted, nil
}

// wanted collects what a launch comes to, and what is wrong with it.
type wanted struct {
	launch   Launch
	taken    map[string]string // who has a target
	granted  Granted
	problems []ContentProblem
}

func (w *wanted) problem(field string, code grant.Code, format string, args ...any) {
	w.problems = append(w.problems, ContentProblem{Field: field, Code: code, Message: fmt.Sprintf(format, args...)})
}

// take gives a target to a field, unless another one has it.
func (w *wanted) take(field, of, target string) bool {
	beside := slices.Sorted(maps.Keys(w.taken))
	if i := slices.IndexFunc(beside, func(other string) bool { return grant.Overlap(other, target) }); i >= 0 {
		w.problem(field, grant.CodeInvalidTarget, "the target %q is that of %s, or one lies in the other: give one of them another", target, w.taken[beside[i]])
		return false
	}
	w.taken[target] = of
	return true
}

func (w *wanted) grant(m grant.Mount) {
	w.granted.Mounts = append(w.granted.Mounts, m)
	if m.Secret != "" {
		w.granted.Secrets = append(w.granted.Secrets, SecretNeeded{Target: m.Target, Kind: m.Kind, Name: m.Secret})
	}
}

// own grants a mount of the launch's own.
func (w *wanted) own(field string, m grant.Mount) {
	m, err := grant.Clean(m)
	if refusal, refused := errors.AsType[*grant.Refusal](err); refused {
		w.problem(field, refusal.Code, "%s", refusal.Message)
	} else if w.take(field, field, m.Target) {
		w.grant(m)
	}
}

// home adds the owner's own home folder to any other.
func (w *wanted) home() {
	home, isAsked := strings.Trim(w.launch.Home.Source, "/"), false
	for _, m := range w.granted.Mounts {
		if m.Kind == grant.KindFiles {
			isAsked = true
			if m.Source == home {
				return
			}
		}
	}
	if isAsked && home != "" {
		w.own("launch.home", w.launch.Home)
	}
}
