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

// escapeWildcards writes what would be a pattern in a policy as the character itself.
var escapeWildcards = strings.NewReplacer("*", "${*}", "?", "${?}", "$", "${$}")

// sessionPolicy allows what a mount does: to list its part of the bucket and to read the objects there, and to
// write them where it is not read-only. The role's own policy limits it further.
func sessionPolicy(r Role, m grant.Mount) string {
	bucket, prefix, _ := strings.Cut(m.Source, "/")
	if prefix != "" {
		prefix += "/" // "taxi" is not "taxi2"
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
	}
	all := []statement{list, objects}
	if isAWS && r.STSEndpointURL == "" {
		// At AWS, S3 decrypts objects in the name of whoever asks. Other servers refuse these actions.
		all = append(all, statement{"Allow", []string{"kms:Decrypt", "kms:GenerateDataKey"}, "*", map[string]map[string]string{"StringLike": {"kms:ViaService": "s3.*"}}})
	}
	text, _ := json.Marshal(map[string]any{"Version": "2012-10-17", "Statement": all}) // strings alone
	return escapeNonASCII(string(text))
}

// escapeNonASCII writes the other characters of a JSON document as \uXXXX: STS takes few of them.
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
