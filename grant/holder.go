package grant

import (
	"regexp"
	"slices"
	"strings"
)

// Chart values that enable the kinds with [DeliveryHolder].
const (
	VolumesValue = "kinds.persistentVolumeClaim.enabled"
	ImagesValue  = "kinds.image.enabled"
)

// SplitVolume splits a cleaned source of [KindVolume] into the name of the PersistentVolumeClaim and the
// path beneath its root, which is "" for the whole volume.
func SplitVolume(source string) (claim, path string) {
	claim, path, _ = strings.Cut(source, "/")
	return claim, path
}

// volumeSource cleans CLAIM[/path].
func volumeSource(text string) (cleaned, problem string) {
	cleaned, problem = relativeSource(text)
	if problem != "" {
		return "", problem
	}
	if claim, _ := SplitVolume(cleaned); !validObjectName(claim) {
		return "", "does not start with the name of a PersistentVolumeClaim: use lower-case letters, digits, '-' and '.'"
	}
	return cleaned, ""
}

// The grammar of repository names and tags is that of the OCI distribution specification.
const (
	registryPattern  = `(?:[a-zA-Z0-9][a-zA-Z0-9.-]*|\[[a-fA-F0-9:]+\])(?::[0-9]{1,5})?`
	componentPattern = `[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*`
	maxRepository    = 255
)

// imageReference has the groups repository and digest.
var imageReference = regexp.MustCompile(`^((?:` + registryPattern + `/)?` + componentPattern + `(?:/` + componentPattern + `)*)` +
	`(?::\w[\w.-]{0,127})?(?:@(sha256:[a-f0-9]{64}))?$`)

// imageSource validates an image reference. It keeps the spelling, which [SplitImage] completes.
func imageSource(text string) (cleaned, problem string) {
	if match := imageReference.FindStringSubmatch(text); match == nil || len(match[1]) > maxRepository {
		return "", "is not an image reference: write [registry/]repository[:tag][@sha256:digest], with a lower-case repository and without a scheme or credentials"
	}
	return text, ""
}

// ImageDigest returns the digest in an image reference as "sha256:HEX", or "" if the reference is invalid or names no
// digest.
func ImageDigest(reference string) string {
	if match := imageReference.FindStringSubmatch(reference); match != nil {
		return match[2]
	}
	return ""
}

// PinImage returns "REPOSITORY@DIGEST" for a cleaned source of [KindImage], without its tag.
func PinImage(reference, digest string) string {
	if match := imageReference.FindStringSubmatch(reference); match != nil {
		reference = match[1]
	}
	return reference + "@" + digest
}

// SplitImage splits an image reference, or a policy's pattern for one. path holds the registry and the segments of the
// repository, completed as containerd does it: "alpine" becomes docker.io, library, alpine. version is "@DIGEST" if
// there is a digest, and otherwise ":TAG" or "".
func SplitImage(reference string) (path []string, version string) {
	const hub = "docker.io"
	name, digest, hasDigest := strings.Cut(reference, "@")
	if i := strings.LastIndexByte(name, ':'); i > strings.LastIndexByte(name, '/') {
		name, version = name[:i], name[i:]
	}
	if hasDigest {
		version = "@" + digest
	}
	path = strings.FieldsFunc(name, func(r rune) bool { return r == '/' })
	if len(path) < 2 || !isRegistry(path[0]) {
		path = slices.Insert(path, 0, hub)
	}
	path[0] = strings.ToLower(path[0])
	if path[0] == "index."+hub {
		path[0] = hub
	}
	if path[0] == hub && len(path) == 2 && path[1] != "**" {
		path = slices.Insert(path, 1, "library")
	}
	return path, version
}

// isRegistry reports whether the first segment of a reference is a host, and not part of a repository on Docker Hub.
func isRegistry(segment string) bool {
	hasUpperCase := segment != strings.ToLower(segment)
	return strings.ContainsAny(segment, ".:") || segment == "localhost" || hasUpperCase
}
