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
	"math"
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
//
// If given has keys, as from [Parse], the result has those, and their own region and endpoint come first. The profile's
// apply only if the keys can have been exported from it.
func Load(given Profile) (Profile, error) {
	config, configErr := readFile("AWS_CONFIG_FILE", "config")
	credentials, credentialsErr := readFile("AWS_SHARED_CREDENTIALS_FILE", "credentials")
	if err := errors.Join(configErr, credentialsErr); err != nil {
		return Profile{}, err
	}
	name := cmp.Or(getenv("AWS_PROFILE"), getenv("AWS_DEFAULT_PROFILE"), "default")
	settings := config.Section(name).KeysHash()
	maps.Copy(settings, section(config, "profile", name).KeysHash())
	maps.Copy(settings, credentials.Section(name).KeysHash())

	p := profileOf(settings)
	p.Endpoint = cmp.Or(serviceEndpoint(config, settings), p.Endpoint)
	switch {
	case getenv("AWS_ACCESS_KEY_ID") != "":
		p.Keys = map[string]string{
			awscreds.KeyAccessKeyID: getenv("AWS_ACCESS_KEY_ID"), awscreds.KeySecretAccessKey: getenv("AWS_SECRET_ACCESS_KEY"),
			awscreds.KeySessionToken: getenv("AWS_SESSION_TOKEN"), awscreds.KeyExpiration: getenv("AWS_CREDENTIAL_EXPIRATION"),
		}
	case settings["role_arn"] != "": // the profile's own keys only assume the role, and may have more rights
		p.Keys = map[string]string{}
	}
	if given.Keys != nil {
		id := p.Keys[awscreds.KeyAccessKeyID]
		mayBeFromLogin := id == "" && given.Region == "" && given.Endpoint == "" // the AWS CLI exports neither
		if id != given.Keys[awscreds.KeyAccessKeyID] && !mayBeFromLogin {
			p = Profile{}
		}
		p.Keys = given.Keys
	}
	configured := cmp.Or(getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"), p.Endpoint)
	if strings.EqualFold(cmp.Or(getenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"), settings["ignore_configured_endpoint_urls"]), "true") {
		configured = ""
	}
	p.Endpoint = cmp.Or(given.Endpoint, configured)
	p.Region = cmp.Or(given.Region, getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION"), p.Region)
	return p, nil
}

// section returns the section [KIND NAME], in which the name may be quoted.
func section(file *ini.File, kind, name string) *ini.Section {
	for _, s := range file.Sections() {
		if rest, ok := strings.CutPrefix(s.Name(), kind); ok && strings.Trim(rest, " \t\"'") == name {
			return s
		}
	}
	return ini.Empty().Section("")
}

// serviceEndpoint returns the endpoint for S3 in the services section that a profile's settings name.
func serviceEndpoint(file *ini.File, settings map[string]string) string {
	for _, line := range section(file, "services", settings["services"]).Key("s3").NestedValues() {
		if key, value, _ := strings.Cut(line, "="); strings.TrimSpace(key) == "endpoint_url" {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func getenv(name string) string { return usertext.Value(os.Getenv(name)) }

// readFile reads the file that a variable names, or else the one of that name in ~/.aws.
func readFile(variable, name string) (*ini.File, error) {
	home, _ := os.UserHomeDir()
	file := cmp.Or(os.ExpandEnv(getenv(variable)), "~/.aws/"+name) // the AWS CLI expands both
	if rest, ok := strings.CutPrefix(filepath.ToSlash(file), "~/"); ok {
		file = filepath.Join(home, rest)
	}
	text, err := usertext.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the AWS CLI's settings: %w", err)
	}
	parsed, err := parseINI(string(text), "=:")
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return parsed, nil
}

// parseINI parses the dialect of the AWS CLI, in which '#' and ';' may be part of a value. No key or address contains a
// space, so they start a comment after one.
func parseINI(text, delimiters string) (*ini.File, error) {
	options := ini.LoadOptions{
		KeyValueDelimiters: delimiters, SpaceBeforeInlineComment: true,
		InsensitiveKeys: true, AllowNestedValues: true, IgnoreContinuation: true, SkipUnrecognizableLines: true,
	}
	file, err := ini.LoadSources(options, dedent(text))
	if err != nil {
		return nil, errors.New("a bracket or a quote is not closed") // the parser's error could quote a credential
	}
	return file, nil
}

// dedent leaves only nested lines indented. The AWS CLI nests a line that is indented further than the previous key,
// but the parser would nest every indented line.
func dedent(text string) []byte {
	var out []byte
	keyIndent := math.MaxInt
	for line := range strings.Lines(text) {
		bare := strings.TrimLeft(line, " \t")
		switch indent := len(line) - len(bare); {
		case bare == "" || strings.ContainsAny(bare[:1], "\n#;"):
			continue
		case indent > keyIndent:
			bare = line
		case bare[0] == '[':
			keyIndent = math.MaxInt
		default:
			keyIndent = indent
		}
		out = append(out, bare...)
	}
	return out
}
