// Package datalayer translates the objects of Datalayer's platform into grants: a launch, the contents
// of its environment, and the attachments of the Contents service. [ResolveLaunch] computes the mounts,
// and package client writes them.
package datalayer

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// Launch describes a sandbox that is being started for a user: its Pod and the mounts that it
// requests.
type Launch struct {
	// Pod owns the Secrets of the mounts. Its UID is part of their names.
	Pod client.PodRef
	// ContentsInSpec means that the Pod's spec already has the environment's contents as volumes,
	// so they are not granted again. It is false for pooled Pods.
	ContentsInSpec bool
	// EnabledKinds are the kinds that the deployment's agents can mount. grant.KindEmpty is among them
	// if the mode grant.CopyOnWrite is enabled.
	EnabledKinds []grant.Kind
	// Credentials means that the agents may read the Secrets that grants name.
	Credentials bool
	// Mode, if it is grant.ReadOnly, restricts all contents; empty or grant.ReadWrite keeps each
	// content's own mode.
	Mode grant.Mode
	// Mounts are the explicitly requested mounts, such as a team's home folder.
	Mounts []grant.Mount
	// Home is the user's own home folder, of grant.KindHome. It is granted only if the launch mounts
	// another home folder.
	Home grant.Mount
	// Attachments are the sources that the user attached in the Contents service.
	Attachments []Attachment
}

// LaunchGrants is the result of [ResolveLaunch].
type LaunchGrants struct {
	// Mounts are the cleaned mounts to grant: the launch's own, then the contents.
	Mounts []grant.Mount
	// Secrets must be created before the mounts are granted; see [client.EnsureSecret].
	Secrets []RequiredSecret
	// Unsupported lists the valid contents that this deployment cannot mount. If there are any, the
	// launch needs a dedicated Pod that has them in its spec.
	Unsupported []UnsupportedContent
	// Attachments are the launch's attachments, with Code set for those that cannot be mounted.
	// Pass them to [SetAttachments].
	Attachments []Attachment
}

// RequiredSecret is a Secret that a mount refers to.
type RequiredSecret struct {
	Target string
	Kind   grant.Kind
	Name   string // of the Secret, in the Pod's namespace
}

// UnsupportedContent is a content that the deployment cannot mount, because its kind is disabled or
// the agents may not read Secrets.
type UnsupportedContent struct {
	Index   int // index into the contents
	Kind    grant.Kind
	Refusal grant.Refusal // what an agent would report
}

// Without the Pod's UID, all Pods would get the same Secret names.
var errNoPod = errors.New("some mounts need Secrets, which requires the Pod's uid")

// ResolveLaunch computes the mounts to grant for a launch. It makes no API requests.
//
//   - The environment's contents are always granted, whatever else the launch requests.
//   - A launch that mounts any home folder also gets the user's own. A launch that
//     mounts none does not.
//   - A content is writable only if both the content and the launch allow it, and only
//     repositories are executable.
//
// Invalid input returns a [*ContentError]. It is also an error if a mount
// needs a Secret and launch.Pod.UID is empty.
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

// resolver accumulates the result and the problems of one ResolveLaunch call.
type resolver struct {
	launch       Launch
	targetOwners map[string]string // the field that reserved each target
	result       LaunchGrants
	problems     []ContentProblem
}

func (w *resolver) addProblem(field string, code grant.Code, message string) {
	w.problems = append(w.problems, ContentProblem{Field: field, Code: code, Message: message})
}

// reserve cleans a mount and reserves its target. If it is invalid, or its target overlaps a reserved one, it records
// a problem for field and returns false.
func (w *resolver) reserve(field string, m grant.Mount) (grant.Mount, bool) {
	m, err := grant.Clean(m)
	if refusal, refused := errors.AsType[*grant.Refusal](err); refused {
		w.addProblem(field, refusal.Code, refusal.Message)
		return m, false
	}
	for _, other := range slices.Sorted(maps.Keys(w.targetOwners)) {
		if grant.Overlap(other, m.Target) {
			w.addProblem(field, grant.CodeInvalidTarget, fmt.Sprintf("the target %q overlaps that of %s: change one of them", m.Target, w.targetOwners[other]))
			return m, false
		}
	}
	w.targetOwners[m.Target] = field
	return m, true
}

func (w *resolver) appendMount(m grant.Mount) {
	w.result.Mounts = append(w.result.Mounts, m)
	if m.Secret != "" {
		w.result.Secrets = append(w.result.Secrets, RequiredSecret{Target: m.Target, Kind: m.Kind, Name: m.Secret})
	}
}

// addMount validates and adds a mount that is not a content.
func (w *resolver) addMount(field string, m grant.Mount) {
	if m, valid := w.reserve(field, m); valid {
		w.appendMount(m)
	}
}

// addHome adds the user's own home folder if another home folder is mounted.
func (w *resolver) addHome() {
	home := strings.Trim(w.launch.Home.Source, "/")
	var hasHome bool
	for _, m := range w.result.Mounts {
		if m.Kind == grant.KindHome {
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
