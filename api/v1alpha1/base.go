package v1alpha1

import (
	"github.com/datalayer/node-mounts/grant"
)

// A commit or a digest identifies a base, and never changes. The URL or the repository only locates it, and may change.

// digest returns the digest in the reference, or "" if there is none or i is nil.
func (i *ImageSource) digest() string {
	if i == nil {
		return ""
	}
	return grant.ImageDigest(i.Reference)
}

// ImageToPull returns the image that the next mount pulls, or nil if the base is not an image.
func (b *SnapshotBase) ImageToPull() *ImageSource {
	if b == nil || b.Image == nil {
		return nil
	}
	if b.MovedTo != "" {
		return &ImageSource{Reference: b.MovedTo}
	}
	return b.Image
}

// PulledFrom returns a copy of b that is pulled from image. It returns b unchanged if b is not an image, if image is
// nil, or if their digests differ.
func (b *SnapshotBase) PulledFrom(image *ImageSource) *SnapshotBase {
	if b.ImageToPull() == nil || image == nil {
		return b
	}
	own := b.Image.digest()
	other := image.digest()
	if own != other && own != "" && other != "" {
		return b
	}
	moved := *b
	moved.MovedTo = ""
	if *image != *b.Image {
		moved.MovedTo = image.Reference
	}
	return &moved
}

// EffectiveBase returns status.base, relocated to spec.image if both name the same digest.
func (s *MountSnapshot) EffectiveBase() *SnapshotBase {
	base := s.Status.Base
	if s.Spec.Image.digest() != base.ImageToPull().digest() {
		return base
	}
	return base.PulledFrom(s.Spec.Image)
}

// WithImageDigest returns the spec with the digest that its image's tag has resolved to. digest is "" if it is not known.
func (s WorkspaceSpec) WithImageDigest(digest string) WorkspaceSpec {
	if s.Image != nil && s.Image.digest() == "" && digest != "" {
		s.Image = &ImageSource{Reference: s.Image.Reference + "@" + digest}
	}
	return s
}

// Relocate copies the template's Git URL or image repository into s, and reports whether s changed. The caller must
// first check [WorkspaceTemplate.Continues].
func (t *WorkspaceTemplate) Relocate(s *WorkspaceSpec) bool {
	switch {
	case t.Git != nil && t.Git.Commit == UnresolvedCommit: // the URL is at most spelled differently, and a resume needs no server
		return false
	case t.Git != nil && t.Git.URL != s.Git.URL:
		moved := *s.Git
		moved.URL = t.Git.URL
		moved.SecretName = t.Git.SecretName // the new server must not get the credentials for the old one
		s.Git = &moved
	case t.Image.digest() != "" && *t.Image != *s.Image:
		s.Image = t.Image.DeepCopy()
	default:
		return false
	}
	return true
}
