// Package awsconfig reads the settings of the AWS CLI, and the files in which AWS hands out access keys.
//
// It runs no credential_process and makes no request. The AWS SDK's loader is not used, because it takes only the paths
// of files, and silently skips a section that follows a byte order mark.
package awsconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"gopkg.in/ini.v1"

	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// Profile holds what the AWS CLI would use for S3.
type Profile struct {
	// Keys has the credentials by their keys in a bucket's Secret. The values are empty if they need a login.
	Keys             map[string]string
	Region, Endpoint string
}

// Load returns the settings from the AWS_ variables, or else from the selected profile. A missing file or profile is
// no error.
func Load() (Profile, error) {
	config, configErr := readFile("AWS_CONFIG_FILE", "config")
	credentials, credentialsErr := readFile("AWS_SHARED_CREDENTIALS_FILE", "credentials")
	if err := errors.Join(configErr, credentialsErr); err != nil {
		return Profile{}, err
	}
	name := cmp.Or(getenv("AWS_PROFILE"), getenv("AWS_DEFAULT_PROFILE"), "default")
	settings := map[string]string{}
	for _, section := range []string{name, "profile " + name, `profile "` + name + `"`} {
		maps.Copy(settings, config.Section(section).KeysHash())
	}
	maps.Copy(settings, credentials.Section(name).KeysHash())

	p := Profile{Region: cmp.Or(getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION"), settings["region"])}
	if ignores := cmp.Or(getenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"), settings["ignore_configured_endpoint_urls"]); !strings.EqualFold(ignores, "true") {
		// The keys of a service are indented beneath its name.
		s3, err := parseINI(strings.Join(config.Section("services "+settings["services"]).Key("s3").NestedValues(), "\n"))
		if err != nil {
			return Profile{}, fmt.Errorf("read the services of the AWS profile %q: %w", name, err)
		}
		ofService := s3.Section("").Key("endpoint_url").Value()
		p.Endpoint = cmp.Or(getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"), ofService, settings["endpoint_url"])
	}
	switch {
	case getenv("AWS_ACCESS_KEY_ID") != "":
		p.Keys = map[string]string{
			awscreds.KeyAccessKeyID: getenv("AWS_ACCESS_KEY_ID"), awscreds.KeySecretAccessKey: getenv("AWS_SECRET_ACCESS_KEY"),
			awscreds.KeySessionToken: getenv("AWS_SESSION_TOKEN"), awscreds.KeyExpiration: getenv("AWS_CREDENTIAL_EXPIRATION"),
		}
	case settings["role_arn"] != "": // the profile's own keys only assume the role, and may have more rights
		p.Keys = map[string]string{}
	default:
		p.Keys = keysOf(settings)
	}
	return p, nil
}

func getenv(name string) string { return usertext.Value(os.Getenv(name)) }

// readFile reads the file that a variable names, or else the one of that name in ~/.aws.
func readFile(variable, name string) (*ini.File, error) {
	home, _ := os.UserHomeDir()
	file := cmp.Or(getenv(variable), filepath.Join(home, ".aws", name))
	text, err := usertext.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the AWS CLI's settings: %w", err)
	}
	parsed, err := parseINI(string(text))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return parsed, nil
}

// parseINI parses the dialect of the AWS CLI, in which '#' and ';' may be part of a value.
func parseINI(text string) (*ini.File, error) {
	options := ini.LoadOptions{
		InsensitiveKeys: true, AllowNestedValues: true, IgnoreInlineComment: true, IgnoreContinuation: true, SkipUnrecognizableLines: true,
	}
	file, err := ini.LoadSources(options, []byte(text))
	if err != nil {
		return nil, errors.New("a bracket or a quote is not closed") // the parser's error could quote a credential
	}
	return file, nil
}
