package client

import (
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// cleanAddresses changes the addresses that m points to, as people paste them, into the form that the API takes.
func cleanAddresses(m v1alpha1.Mount) {
	if m.Workspace != nil && m.Workspace.Template != nil {
		m.Git, m.Image = m.Workspace.Template.Git, m.Workspace.Template.Image
	}
	switch {
	case m.Git != nil:
		m.Git.URL = usertext.GitURL(m.Git.URL)
		m.Git.Commit = usertext.Revision(m.Git.Commit)
	case m.Image != nil:
		m.Image.Reference = usertext.Value(m.Image.Reference)
	case m.NFS != nil:
		m.NFS.Server = usertext.Value(m.NFS.Server)
		m.NFS.Path = usertext.Value(m.NFS.Path)
	case m.Bucket != nil:
		name, prefix := v1alpha1.SplitName(usertext.Bucket(m.Bucket.Name))
		m.Bucket.Name = name
		if prefix != "" {
			m.Bucket.Prefix = strings.TrimSuffix(prefix+"/"+m.Bucket.Prefix, "/")
		}
	}
}
