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
	Pod PodRef
	// ContentsInSpec: the Pod was made with the environment's contents in its spec, and
	// would have each of them twice. Those of a pool were not.
	ContentsInSpec bool
	// EnabledKinds are the kinds that the deployment's agents serve.
	EnabledKinds []grant.Kind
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

// LaunchGrants is what a launch comes to.
type LaunchGrants struct {
	// Mounts are all that the Pod is to be granted: the launch's own, then the
	// contents, clean.
	Mounts []grant.Mount
	// Secrets have to be there before the mounts are granted: see [OwnSecret].
	Secrets []RequiredSecret
	// Unsupported are the contents that are right and yet cannot be granted here. A
	// launch that has any needs a Pod of its own, made with them.
	Unsupported []UnsupportedContent
	// Attachments are those of the launch, with a code where the sandbox starts
	// without one: see [Client.Tell].
	Attachments []Attachment
}

// RequiredSecret is a Secret that a mount names.
type RequiredSecret struct {
	Target string
	Kind   grant.Kind
	Name   string // of the Secret, in the Pod's namespace
}

// UnsupportedContent is a content that no agent of the deployment would mount, because of its
// kind or the Secret that it needs.
type UnsupportedContent struct {
	Index   int // of the content
	Kind    grant.Kind
	Refusal grant.Refusal // what an agent would answer
}

// errNoPod: the names of Secrets would be the same for every Pod.
var errNoPod = errors.New("some mounts need Secrets, and the Pod that is to own them is not named with its uid")

// ResolveLaunch is everything that a launch's Pod is granted, by two rules:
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
func ResolveLaunch(contents []Content, launch Launch) (LaunchGrants, error) {
	w := resolver{launch: launch, targetOwners: make(map[string]string)}
	if !slices.Contains([]grant.Mode{"", grant.ReadOnly, grant.ReadWrite}, normalizeMode(launch.Mode)) {
		w.addProblem("launch.mode", grant.CodeInvalidGrant, `mode is neither "ro" nor "rw"`)
	}
	for i, m := range launch.Mounts {
		w.addMount(fmt.Sprintf("launch.mounts[%d]", i), m)
	}
	for i, a := range launch.Attachments {
		w.addAttachment(fmt.Sprintf("launch.attachments[%d]", i), a)
	}
	w.addHome()
	if !launch.ContentsInSpec {
		for i, c := range contents {
			w.addContent(i, c)
		}
	}
	if len(w.problems) > 0 {
		return LaunchGrants{}, &ContentError{Problems: w.problems}
	}
	if len(w.result.Secrets) > 0 && launch.Pod.UID == "" {
		return LaunchGrants{}, errNoPod
	}
	return w.result, nil
}

// resolver collects what a launch comes to, and what is wrong with it.
type resolver struct {
	launch       Launch
	targetOwners map[string]string // who has a target
	result       LaunchGrants
	problems     []ContentProblem
}

func (w *resolver) addProblem(field string, code grant.Code, format string, args ...any) {
	w.problems = append(w.problems, ContentProblem{Field: field, Code: code, Message: fmt.Sprintf(format, args...)})
}

// reserveTarget gives a target to a field, unless another one has it.
func (w *resolver) reserveTarget(field, of, target string) bool {
	targets := slices.Sorted(maps.Keys(w.targetOwners))
	if i := slices.IndexFunc(targets, func(other string) bool { return grant.Overlap(other, target) }); i >= 0 {
		w.addProblem(field, grant.CodeInvalidTarget, "the target %q is that of %s, or one lies in the other: give one of them another", target, w.targetOwners[targets[i]])
		return false
	}
	w.targetOwners[target] = of
	return true
}

func (w *resolver) appendMount(m grant.Mount) {
	w.result.Mounts = append(w.result.Mounts, m)
	if m.Secret != "" {
		w.result.Secrets = append(w.result.Secrets, RequiredSecret{Target: m.Target, Kind: m.Kind, Name: m.Secret})
	}
}

// addMount grants a mount of the launch's own.
func (w *resolver) addMount(field string, m grant.Mount) {
	m, err := grant.Clean(m)
	if refusal, refused := errors.AsType[*grant.Refusal](err); refused {
		w.addProblem(field, refusal.Code, "%s", refusal.Message)
	} else if w.reserveTarget(field, field, m.Target) {
		w.appendMount(m)
	}
}

// addHome adds the owner's own home folder to any other.
func (w *resolver) addHome() {
	home, hasHome := strings.Trim(w.launch.Home.Source, "/"), false
	for _, m := range w.result.Mounts {
		if m.Kind == grant.KindFiles {
			hasHome = true
			if m.Source == home {
				return
			}
		}
	}
	if hasHome && home != "" {
		w.addMount("launch.home", w.launch.Home)
	}
}
