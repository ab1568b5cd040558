package awsconfig

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"errors"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/awscreds"
)

// ParseKeys returns the one access key in a decoded file, as in [Profile.Keys]. The file is the JSON of the AWS CLI,
// the CSV of the console, or the variables or the profile of the access portal. No error quotes the file.
func ParseKeys(text []byte) (map[string]string, error) {
	var found []map[string]string
	for _, record := range records(text) {
		if keys := keysOf(record); keys[awscreds.KeyAccessKeyID] != "" {
			found = append(found, keys)
		}
	}
	switch {
	case len(found) == 0:
		return nil, errors.New("the input has no access key ID: pass the JSON, the CSV or the variables that AWS gives you")
	case len(found) > 1:
		return nil, errors.New("the input has several access keys: pass one, or omit -f and select a profile with AWS_PROFILE")
	case found[0][awscreds.KeySecretAccessKey] == "":
		return nil, errors.New("the input has no secret access key")
	}
	return found[0], nil
}

// records returns the named values of each JSON object, CSV row or INI section.
func records(text []byte) (all []map[string]string) {
	var object map[string]any
	if json.Unmarshal(text, &object) == nil {
		return jsonRecords(object)
	}
	if rows, err := csv.NewReader(bytes.NewReader(text)).ReadAll(); err == nil && len(rows) > 1 && len(rows[0]) > 1 {
		for _, row := range rows[1:] {
			record := map[string]string{}
			for i, name := range rows[0] {
				record[name] = row[i]
			}
			all = append(all, record)
		}
		return all
	}
	// The colon in PowerShell's prefix would end the key.
	if file, err := parseINI(strings.NewReplacer("$Env:", "", "$env:", "").Replace(string(text))); err == nil {
		for _, section := range file.Sections() {
			all = append(all, section.KeysHash())
		}
	}
	return all
}

func jsonRecords(object map[string]any) (all []map[string]string) {
	record := map[string]string{}
	for name, value := range object {
		switch value := value.(type) {
		case string:
			record[name] = value
		case map[string]any:
			all = append(all, jsonRecords(value)...)
		}
	}
	return append(all, record)
}

// keysOf picks the credentials from a record. Their names differ only in case, separators and prefixes, as in
// AccessKeyId, "Access key ID" and "export AWS_ACCESS_KEY_ID".
func keysOf(record map[string]string) map[string]string {
	bare := strings.NewReplacer("export ", "", "set ", "", "aws_", "", "credential_", "", "_", "", "-", "", " ", "")
	keys := map[string]string{}
	for name, value := range record {
		for _, key := range []string{awscreds.KeyAccessKeyID, awscreds.KeySecretAccessKey, awscreds.KeySessionToken, awscreds.KeyExpiration} {
			if bare.Replace(strings.ToLower(name)) == bare.Replace(key) {
				keys[key] = value
			}
		}
	}
	return keys
}
