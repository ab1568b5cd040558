package main

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/gofiber/fiber/v3"
)

// policy is what a session may do, as IAM reads it: nothing else than what a statement allows. Of
// conditions it knows StringLike; one of another kind is never true.
type policy struct {
	Statement []struct {
		Effect, Resource string
		Action           []string
		Condition        map[string]map[string]string
	}
}

// access is one thing that a request does. with has the keys of conditions that the request has.
type access struct {
	action, resource string
	with             map[string]string
}

func (p *policy) allowsAll(of []access) bool {
	return !slices.ContainsFunc(of, func(a access) bool { return !p.allows(a) })
}

func (p *policy) allows(a access) bool {
	for _, s := range p.Statement {
		holds := s.Effect == "Allow" && slices.Contains(s.Action, a.action) && like(s.Resource, a.resource)
		for operator, keys := range s.Condition {
			for key, pattern := range keys {
				value, has := a.with[key]
				holds = holds && operator == "StringLike" && has && like(pattern, value)
			}
		}
		if holds {
			return true
		}
	}
	return false
}

var patternParts = regexp.MustCompile(`\$\{[^}]*\}|[*?]`)

// like matches a pattern of IAM: "*" is any text, "?" any character, and "${*}" the character itself.
func like(pattern, text string) bool {
	var b strings.Builder
	from := 0
	for _, at := range patternParts.FindAllStringIndex(pattern, -1) {
		b.WriteString(regexp.QuoteMeta(pattern[from:at[0]]))
		switch part := pattern[at[0]:at[1]]; part {
		case "*":
			b.WriteString(".*")
		case "?":
			b.WriteString(".")
		case "${*}", "${?}", "${$}":
			b.WriteString(regexp.QuoteMeta(part[2:3]))
		default:
			return false // a variable, which no request here has
		}
		from = at[1]
	}
	b.WriteString(regexp.QuoteMeta(pattern[from:]))
	return regexp.MustCompile(`(?s)\A` + b.String() + `\z`).MatchString(text)
}

const bucketARN = "arn:aws:s3:::"

// accesses are all that a request does: each must be allowed.
func accesses(c fiber.Ctx) []access {
	bucket, key := bucketAndKey(c)
	object := bucketARN + bucket + "/" + key
	switch method := c.Method(); operationOf(c, key) {
	case "list":
		with := map[string]string{}
		if prefix, has := c.Queries()["prefix"]; has {
			with["s3:prefix"] = prefix
		}
		return []access{{"s3:ListBucket", bucketARN + bucket, with}}
	case "get", "head":
		return []access{{"s3:GetObject", object, nil}}
	case "copy":
		source, _ := url.PathUnescape(c.Get("X-Amz-Copy-Source")) // no policy allows ""
		return []access{{"s3:GetObject", bucketARN + strings.TrimPrefix(source, "/"), nil}, {"s3:PutObject", object, nil}}
	case "multipart":
		if method == http.MethodDelete {
			return []access{{"s3:AbortMultipartUpload", object, nil}}
		}
		return []access{{"s3:PutObject", object, nil}}
	case "put":
		return []access{{"s3:PutObject", object, nil}}
	case "delete":
		if method == http.MethodDelete {
			return []access{{"s3:DeleteObject", object, nil}}
		}
	}
	return []access{{action: "what no test asks for"}}
}

// notFoundAccesses are the rights that S3 requires to respond 404 instead of 403 for a missing key.
func notFoundAccesses(c fiber.Ctx) []access {
	bucket, key := bucketAndKey(c)
	return []access{{"s3:ListBucket", bucketARN + bucket, map[string]string{"s3:prefix": key}}}
}

func bucketAndKey(c fiber.Ctx) (bucket, key string) {
	path, _ := url.PathUnescape(string(c.Request().URI().PathOriginal()))
	bucket, key, _ = strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return bucket, key
}
