// Package sts gets sessions for buckets from STS. Each may do what one mount does, and no more. It is
// the only package with the SDK of AWS, and the controller's alone.
package sts

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/awscreds"
)

// sessionSeconds is how long a session lasts, in seconds: the most that AWS gives to who has a role already.
const sessionSeconds = 3600

// Role is one that mounts may name. The administrator writes it.
type Role struct {
	ARN string `json:"arn"`
	// Region is where the buckets are. Without it each mount detects the region of its bucket.
	Region string `json:"region,omitempty"`
	// EndpointURL is the server of the buckets, and STSEndpointURL that of sessions. Without them it is AWS.
	// For an ARN that is not of AWS, STSEndpointURL defaults to EndpointURL, as MinIO serves both.
	EndpointURL    string `json:"endpointURL,omitempty"`
	STSEndpointURL string `json:"stsEndpointURL,omitempty"`
}

// partition returns the AWS partition of the role, such as "aws" or "aws-cn", and false for another server's
// ARN. Those servers name buckets in the partition "aws", even if their roles are "arn:minio:…".
func (r Role) partition() (name string, isAWS bool) {
	name, _, _ = strings.Cut(strings.TrimPrefix(r.ARN, "arn:"), ":")
	if name == "aws" || strings.HasPrefix(name, "aws-") {
		return name, true
	}
	return "aws", false
}

// ParseRoles reads roles by their names, as the chart writes them.
func ParseRoles(text string) (map[string]Role, error) {
	roles := map[string]Role{}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(&roles); err != nil {
		return nil, err
	}
	for name, r := range roles {
		if !strings.HasPrefix(r.ARN, "arn:") {
			return nil, fmt.Errorf("the role %q needs an arn", name)
		}
	}
	return roles, nil
}

// Issuer gets the sessions.
type Issuer struct {
	roles  map[string]Role
	client *sts.Client
}

// New makes one with the credential that the SDK finds: of the service account on EKS, or in the environment.
func New(ctx context.Context, roles map[string]Role) (*Issuer, error) {
	c, err := config.LoadDefaultConfig(ctx)
	return &Issuer{roles, sts.NewFromConfig(c)}, err
}

// Session gets a session for a Pod's mount, as its Secret holds it, and says when it ends. An error has a
// [*grant.Refusal] for whoever reads the object; the rest is for the log.
func (i *Issuer) Session(ctx context.Context, pod client.PodRef, role string, m grant.Mount) (data map[string][]byte, ends time.Time, err error) {
	r := i.roles[role]
	if _, isAWS := r.partition(); !isAWS {
		r.STSEndpointURL = cmp.Or(r.STSEndpointURL, r.EndpointURL)
	}
	name := pod.Name + "@" + pod.Namespace // CloudTrail shows it
	out, err := i.client.AssumeRole(ctx, &sts.AssumeRoleInput{
		RoleArn: &r.ARN, RoleSessionName: aws.String(name[:min(len(name), 64)]), DurationSeconds: aws.Int32(sessionSeconds), Policy: aws.String(sessionPolicy(r, m)),
	}, func(o *sts.Options) {
		o.Region = cmp.Or(r.Region, o.Region, "us-east-1") // a session is valid in every region of its partition
		if r.STSEndpointURL != "" {
			o.BaseEndpoint = &r.STSEndpointURL
		}
	})
	if err == nil && (out.Credentials == nil || out.Credentials.Expiration == nil) {
		err = errors.New("the answer has no session that ends")
	}
	if err != nil {
		why := "STS cannot be asked"
		if api, ok := errors.AsType[smithy.APIError](err); ok {
			why = "STS answers " + api.ErrorCode()
		}
		refusal := &grant.Refusal{Key: m.Target, Code: grant.CodeSecretRefused, Message: fmt.Sprintf("there is no session of the role %s: %s; the controller's log says more", role, why)}
		return nil, time.Time{}, fmt.Errorf("%w: %w", refusal, err)
	}
	data = map[string][]byte{}
	for key, value := range map[string]string{
		awscreds.KeyAccessKeyID: aws.ToString(out.Credentials.AccessKeyId), awscreds.KeySecretAccessKey: aws.ToString(out.Credentials.SecretAccessKey),
		awscreds.KeySessionToken: aws.ToString(out.Credentials.SessionToken), awscreds.KeyExpiration: out.Credentials.Expiration.UTC().Format(time.RFC3339),
		awscreds.KeyRegion: r.Region, awscreds.KeyEndpointURL: r.EndpointURL,
	} {
		if value != "" {
			data[key] = []byte(value)
		}
	}
	return data, *out.Credentials.Expiration, nil
}
