package sts

import (
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf16"

	"github.com/datalayer/node-mounts/grant"
)

type statement struct {
	Effect    string
	Action    []string
	Resource  string
	Condition map[string]map[string]string `json:",omitempty"`
}

// escapeWildcards escapes the characters that have a special meaning in an IAM policy.
var escapeWildcards = strings.NewReplacer("*", "${*}", "?", "${?}", "$", "${$}")

// sessionPolicy returns an IAM policy that allows listing and reading the mount's bucket and
// prefix, and writing if the mount is read-write. The role's own policy restricts it further.
func sessionPolicy(r Role, m grant.Mount) string {
	bucket, prefix, _ := strings.Cut(m.Source, "/")
	if prefix != "" {
		prefix += "/" // so that "taxi" does not match "taxi2"
	}
	partition, isAWS := r.partition()
	keys := escapeWildcards.Replace(prefix) + "*"
	list := statement{Effect: "Allow", Action: []string{"s3:ListBucket"}, Resource: fmt.Sprintf("arn:%s:s3:::%s", partition, bucket)}
	objects := statement{Effect: "Allow", Action: []string{"s3:GetObject"}, Resource: list.Resource + "/" + keys}
	if prefix != "" {
		list.Condition = map[string]map[string]string{"StringLike": {"s3:prefix": keys}}
	}
	if m.Mode == grant.ReadWrite {
		objects.Action = append(objects.Action, "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload")
		objects.Action = append(objects.Action, "s3:GetObjectTagging", "s3:PutObjectTagging") // a rename copies the tags
	}
	all := []statement{list, objects}
	if isAWS && r.STSEndpointURL == "" {
		// On AWS, S3 calls KMS with the caller's permissions. Other servers reject these actions.
		all = append(all, statement{
			Effect: "Allow", Action: []string{"kms:Decrypt", "kms:GenerateDataKey"}, Resource: "*",
			Condition: map[string]map[string]string{"StringLike": {"kms:ViaService": "s3.*"}},
		})
	}
	text, _ := json.Marshal(map[string]any{"Version": "2012-10-17", "Statement": all}) // cannot fail for strings
	return escapeNonASCII(string(text))
}

// escapeNonASCII replaces non-ASCII characters in a JSON document with \uXXXX, because STS rejects
// most of them.
func escapeNonASCII(document string) string {
	var b strings.Builder
	for _, unit := range utf16.Encode([]rune(document)) {
		if unit < 0x80 {
			b.WriteByte(byte(unit))
		} else {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}
