package sts_test

import (
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/controller/sts"
	"github.com/datalayer/node-mounts/internal/controller/sts/ststest"
)

const reader = "arn:aws:iam::111122223333:role/reader"

var pod = client.PodRef{Namespace: "agents", Name: "sandbox"}

func bucket(source string, mode grant.Mode) grant.Mount {
	return grant.Mount{Kind: grant.KindBucket, Source: source, Target: "data", Mode: mode}
}

func start(t *testing.T, region string) (*ststest.Server, *sts.Issuer) {
	t.Helper()
	s := ststest.Start(t, func(string) ststest.Credentials {
		return ststest.Credentials{AccessKeyID: "ASIA1", SecretAccessKey: "s/+=", SessionToken: "token==", Expiration: "2030-01-31T09:30:00Z"}
	})
	i, err := sts.New(t.Context(), map[string]sts.Role{
		"reader": {ARN: reader, Region: region, EndpointURL: "https://s3.example.org", STSEndpointURL: s.URL},
		"payer":  {ARN: reader, STSEndpointURL: s.URL, SSEKMSKeyID: "alias/k", RequesterPays: true},
		"amazon": {ARN: strings.Replace(reader, "aws", "aws-cn", 1), Region: region}, // the endpoint comes from the environment
	})
	if err != nil {
		t.Fatal(err)
	}
	return s, i
}

func TestASessionHasTheKeysOfABucketSecret(t *testing.T) {
	s, i := start(t, "eu-central-1")
	data, ends, err := i.Session(t.Context(), pod, "reader", bucket("datasets/taxi", grant.ReadOnly))
	if err != nil || !ends.Equal(time.Date(2030, 1, 31, 9, 30, 0, 0, time.UTC)) {
		t.Fatalf("it ends at %v, %v", ends, err)
	}
	got, err := awscreds.Parse(secret.NewData(data), "s")
	if err != nil || !got.Expiration.Equal(ends) || got.Region != "eu-central-1" || got.EndpointURL != "https://s3.example.org" {
		t.Errorf("%v %q %q, %v", got.Expiration, got.Region, got.EndpointURL, err)
	}
	if keys := slices.Sorted(maps.Keys(data)); len(keys) != 6 || string(data["session-token"]) != "token==" {
		t.Errorf("it has %q", keys)
	}
	if asked := s.Requests()[0]; asked.Get("RoleArn") != reader || asked.Get("RoleSessionName") != "sandbox@agents" {
		t.Errorf("STS is asked %q", asked)
	}
}

func TestASessionHasTheKMSKeyAndRequesterPaysOfItsRole(t *testing.T) {
	_, i := start(t, "")
	data, _, err := i.Session(t.Context(), pod, "payer", bucket("datasets", grant.ReadWrite))
	if err != nil {
		t.Fatal(err)
	}
	if got, err := awscreds.Parse(secret.NewData(data), "s"); err != nil || got.SSEKMSKeyID != "alias/k" || !got.RequesterPays {
		t.Errorf("%q %v, %v", got.SSEKMSKeyID, got.RequesterPays, err)
	}
}

func TestAPolicyNamesOnePartOfOneBucket(t *testing.T) {
	s, i := start(t, "eu-central-1")
	const version = `"Version":"2012-10-17"}`
	for _, c := range []struct {
		role string
		m    grant.Mount
		want string
	}{
		{"reader", bucket("datasets/taxi", grant.ReadOnly), `{"Statement":[` +
			`{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":"arn:aws:s3:::datasets","Condition":{"StringLike":{"s3:prefix":"taxi/*"}}},` +
			`{"Effect":"Allow","Action":["s3:GetObject"],"Resource":"arn:aws:s3:::datasets/taxi/*"}],` + version},
		{"reader", bucket("datasets", grant.ReadWrite), `{"Statement":[` +
			`{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":"arn:aws:s3:::datasets"},` +
			`{"Effect":"Allow","Action":["s3:GetObject","s3:PutObject","s3:DeleteObject","s3:AbortMultipartUpload","s3:GetObjectTagging","s3:PutObjectTagging"],"Resource":"arn:aws:s3:::datasets/*"}],` + version},
		{"amazon", bucket("datasets", grant.ReadOnly), `{"Statement":[` +
			`{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":"arn:aws-cn:s3:::datasets"},` +
			`{"Effect":"Allow","Action":["s3:GetObject"],"Resource":"arn:aws-cn:s3:::datasets/*"},` +
			`{"Effect":"Allow","Action":["kms:Decrypt","kms:GenerateDataKey"],"Resource":"*","Condition":{"StringLike":{"kms:ViaService":"s3.*"}}}],` + version},
		{"reader", bucket(`b/a*?${x}"é😀`, grant.ReadOnly), `{"Statement":[` +
			`{"Effect":"Allow","Action":["s3:ListBucket"],"Resource":"arn:aws:s3:::b","Condition":{"StringLike":{"s3:prefix":"a${*}${?}${$}{x}\"\u00e9\ud83d\ude00/*"}}},` +
			`{"Effect":"Allow","Action":["s3:GetObject"],"Resource":"arn:aws:s3:::b/a${*}${?}${$}{x}\"\u00e9\ud83d\ude00/*"}],` + version},
	} {
		if _, _, err := i.Session(t.Context(), pod, c.role, c.m); err != nil {
			t.Fatal(err)
		}
		asked := s.Requests()
		if got := asked[len(asked)-1].Get("Policy"); got != c.want {
			t.Errorf("%s:\n%s\nand not\n%s", c.m.Source, got, c.want)
		}
	}
}

// MinIO serves STS at its S3 endpoint, has no region by default, and accepts only arn:aws:s3 as a resource.
func TestAMinIORoleNeedsOnlyItsEndpoint(t *testing.T) {
	s, _ := start(t, "")
	t.Setenv("AWS_REGION", "")
	t.Setenv("AWS_ENDPOINT_URL_STS", "http://127.0.0.1:9")
	t.Setenv("AWS_ACCESS_KEY_ID", "minio")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "minio")
	var asked url.Values
	minio := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = r.ParseForm()
		asked = r.PostForm
		_, _ = io.WriteString(w, `<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>A</AccessKeyId><SecretAccessKey>s</SecretAccessKey>
<Expiration>2030-01-31T09:30:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>`)
	}))
	defer minio.Close()
	i, err := sts.New(t.Context(), map[string]sts.Role{"minio": {ARN: "arn:minio:iam:::role/reader", EndpointURL: minio.URL}})
	if err != nil {
		t.Fatal(err)
	}
	data, _, err := i.Session(t.Context(), pod, "minio", bucket("datasets", grant.ReadOnly))
	if err != nil || data["region"] != nil || len(s.Requests()) > 0 {
		t.Fatalf("the region is %q, %v", data["region"], err)
	}
	if policy := asked.Get("Policy"); !strings.Contains(policy, `"arn:aws:s3:::datasets/*"`) || strings.Contains(policy, "minio") || strings.Contains(policy, "kms") {
		t.Errorf("the policy is %s", policy)
	}
}

func TestARefusalOmitsTheDetailsOfTheError(t *testing.T) {
	s, i := start(t, "eu-central-1")
	s.SetDeny(true)
	_, _, err := i.Session(t.Context(), pod, "reader", bucket("datasets", grant.ReadOnly))
	refusal, ok := errors.AsType[*grant.Refusal](err)
	if !ok || refusal.Code != grant.CodeSecretRefused || !strings.Contains(refusal.Message, "role reader: STS returned AccessDenied") || strings.Contains(refusal.Message, "arn:") {
		t.Errorf("the refusal is %+v", refusal)
	}
	if !strings.Contains(err.Error(), reader) {
		t.Errorf("the logged error is %v", err)
	}
}

func TestRolesAreReadAsTheChartWritesThem(t *testing.T) {
	for text, want := range map[string]string{
		`{"a":{"arn":"` + reader + `","region":"eu-west-1"}}`: "",
		`{}`:                                     "",
		`{"a":{"arn":"` + reader + `"}}`:         "",
		`{"a":{"arn":"arn:minio:iam:::role/x"}}`: "",
		`{"a":{"arn":"reader","region":"eu-west-1"}}`:                      "an arn",
		`{"a":{"arn":"` + reader + `","region":"eu-west-1","regoin":"x"}}`: "regoin",
		`a`: "invalid",
	} {
		_, err := sts.ParseRoles(text)
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v", text, err)
		}
	}
}
