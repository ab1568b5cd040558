package awsconfig

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/awscreds"
)

// Parse returns the one access key in a decoded file, with the region and endpoint beside it. The file is the JSON of
// the AWS CLI, the CSV of the console, or the variables or the profile of the access portal. No error quotes the file.
func Parse(text []byte) (Profile, error) {
	var found []Profile
	for _, record := range records(text) {
		if p := profileOf(record); p.Keys[awscreds.KeyAccessKeyID] != "" {
			found = append(found, p)
		}
	}
	switch {
	case len(found) == 0:
		return Profile{}, errors.New("the input has no access key ID: pass the JSON, the CSV or the variables that AWS gives you")
	case len(found) > 1:
		return Profile{}, errors.New("the input has several access keys: pass one, or omit -f and select a profile with AWS_PROFILE")
	case found[0].Keys[awscreds.KeySecretAccessKey] == "":
		return Profile{}, errors.New("the input has no secret access key")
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
			record := section.KeysHash()
			if endpoint := serviceEndpoint(file, record); endpoint != "" {
				record["endpoint_url"] = endpoint
			}
			all = append(all, record)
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

// profileOf picks the credentials, the region and the endpoint from a record. Their names differ only in case,
// separators and prefixes, as in AccessKeyId, "Access key ID" and "export AWS_ACCESS_KEY_ID".
func profileOf(record map[string]string) Profile {
	bare := strings.NewReplacer("export ", "", "set ", "", "aws_", "", "credential_", "", "_", "", "-", "", " ", "")
	values := map[string]string{}
	for name, value := range record {
		values[bare.Replace(strings.ToLower(name))] = value
	}
	keys := map[string]string{}
	for _, key := range []string{awscreds.KeyAccessKeyID, awscreds.KeySecretAccessKey, awscreds.KeySessionToken, awscreds.KeyExpiration} {
		keys[key] = values[bare.Replace(key)]
	}
	return Profile{
		Keys:     keys,
		Region:   cmp.Or(values["region"], values["defaultregion"]),
		Endpoint: cmp.Or(values["endpointurls3"], values["endpointurl"]),
	}
}
