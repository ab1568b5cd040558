// Package sts obtains temporary bucket credentials (sessions) from AWS STS or a compatible server.
// Each session is limited to what one mount needs. This is the only package that imports the AWS
// SDK, and only the controller imports it.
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
	"github.com/aws/aws-sdk-go-v2/service/sts/types"
	"github.com/aws/smithy-go"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
)

// sessionSeconds is the lifetime of a session: the maximum that AWS allows with role chaining.
const sessionSeconds = 3600

// Role is an IAM role that mounts may use. The administrator defines it in the chart's
// controller.roles.
type Role struct {
	ARN string `json:"arn"`
	// Region is the region of the buckets. If it is empty, each mount detects its bucket's region.
	Region string `json:"region,omitempty"`
	// EndpointURL and STSEndpointURL are the S3 and STS endpoints; empty means AWS. For a non-AWS
	// ARN, STSEndpointURL defaults to EndpointURL, because MinIO serves both.
	EndpointURL    string `json:"endpointURL,omitempty"`
	STSEndpointURL string `json:"stsEndpointURL,omitempty"`
	// SSEKMSKeyID and RequesterPays are passed on in each session's Secret; see package awscreds.
	SSEKMSKeyID   string `json:"sseKMSKeyID,omitempty"`
	RequesterPays bool   `json:"requesterPays,omitempty"`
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

// ParseRoles parses a JSON object that maps names to roles.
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

// Issuer obtains sessions with AssumeRole.
type Issuer struct {
	roles  map[string]Role
	client *sts.Client
}

// New returns an Issuer that uses the SDK's default credentials, such as the service account's on
// EKS or those in the environment.
func New(ctx context.Context, roles map[string]Role) (*Issuer, error) {
	c, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		return nil, fmt.Errorf("loading the configuration of the AWS SDK: %w", err)
	}
	return &Issuer{roles, sts.NewFromConfig(c)}, nil
}

// Session returns credentials for one mount of a Pod as Secret data, and their expiry. The error
// wraps a [*grant.Refusal] that is safe to show to tenants; the rest of it is for the log.
func (i *Issuer) Session(ctx context.Context, pod client.PodRef, roleName string, m grant.Mount) (data map[string][]byte, expires time.Time, err error) {
	role := i.roles[roleName]
	if _, isAWS := role.partition(); !isAWS {
		role.STSEndpointURL = cmp.Or(role.STSEndpointURL, role.EndpointURL)
	}
	session, err := i.assumeRole(ctx, pod, role, m)
	if err != nil {
		reason := "the request to STS failed"
		if api, ok := errors.AsType[smithy.APIError](err); ok {
			reason = "STS returned " + api.ErrorCode()
		}
		refusal := &grant.Refusal{Key: m.Target, Code: grant.CodeSecretRefused, Message: fmt.Sprintf("cannot assume the role %s: %s; see the controller's log", roleName, reason)}
		return nil, time.Time{}, fmt.Errorf("%w: %w", refusal, err)
	}
	return secretData(role, session), *session.Expiration, nil
}

// assumeRole returns a session that is limited to one mount. Its Expiration is not nil.
func (i *Issuer) assumeRole(ctx context.Context, pod client.PodRef, role Role, m grant.Mount) (*types.Credentials, error) {
	const maxSessionName = 64
	name := pod.Name + "@" + pod.Namespace // appears in CloudTrail
	input := &sts.AssumeRoleInput{
		RoleArn:         &role.ARN,
		RoleSessionName: aws.String(name[:min(len(name), maxSessionName)]),
		DurationSeconds: aws.Int32(sessionSeconds),
		Policy:          aws.String(sessionPolicy(role, m)),
	}
	out, err := i.client.AssumeRole(ctx, input, func(o *sts.Options) {
		o.Region = cmp.Or(role.Region, o.Region, "us-east-1") // a session is valid in every region of its partition
		if role.STSEndpointURL != "" {
			o.BaseEndpoint = &role.STSEndpointURL
		}
	})
	if err != nil {
		return nil, err
	}
	if out.Credentials == nil || out.Credentials.Expiration == nil {
		return nil, errors.New("the response has no credentials with an expiration")
	}
	return out.Credentials, nil
}

// secretData returns a session and its role's settings in the format of package awscreds.
func secretData(role Role, session *types.Credentials) map[string][]byte {
	values := map[string]string{
		awscreds.KeyAccessKeyID:     aws.ToString(session.AccessKeyId),
		awscreds.KeySecretAccessKey: aws.ToString(session.SecretAccessKey),
		awscreds.KeySessionToken:    aws.ToString(session.SessionToken),
		awscreds.KeyExpiration:      session.Expiration.UTC().Format(time.RFC3339),
		awscreds.KeyRegion:          role.Region,
		awscreds.KeyEndpointURL:     role.EndpointURL,
		awscreds.KeySSEKMSKeyID:     role.SSEKMSKeyID,
	}
	if role.RequesterPays {
		values[awscreds.KeyRequesterPays] = "true"
	}
	data := map[string][]byte{}
	for key, value := range values {
		if value != "" {
			data[key] = []byte(value)
		}
	}
	return data
}
