package awsconfig

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/awscreds"
)

// The formats of key files.
const (
	JSON = "json" // of the AWS CLI
	CSV  = "csv"  // of the console
	INI  = "ini"  // the variables or the profile of the access portal
)

// FormatOf returns the format that a file's name implies. "-" is standard input, which takes the AWS CLI's output.
func FormatOf(file string) string {
	switch extension := strings.ToLower(filepath.Ext(file)); {
	case file == "-" || extension == ".json":
		return JSON
	case extension == ".csv":
		return CSV
	}
	return INI
}

// Parse returns the one access key in a decoded file, with the region and endpoint beside it. No error quotes the file.
func Parse(text []byte, format string) (Profile, error) {
	read := map[string]func([]byte) ([]map[string]string, error){JSON: readJSON, CSV: readCSV, INI: readINI}[format]
	records, err := read(text)
	if err != nil {
		return Profile{}, fmt.Errorf("the input is not valid %s: %w", strings.ToUpper(format), err)
	}
	var found []Profile
	for _, record := range records {
		if p := profileOf(record); p.Keys[awscreds.KeyAccessKeyID] != "" {
			found = append(found, p)
		}
	}
	switch {
	case len(found) == 0:
		return Profile{}, fmt.Errorf("the input, read as %s, has no access key ID", strings.ToUpper(format))
	case len(found) > 1:
		return Profile{}, errors.New("the input has several access keys: pass one, or omit -f and select a profile with AWS_PROFILE")
	case found[0].Keys[awscreds.KeySecretAccessKey] == "":
		return Profile{}, errors.New("the input has no secret access key")
	}
	return found[0], nil
}

// readJSON returns the named strings of each object.
func readJSON(text []byte) ([]map[string]string, error) {
	var object map[string]any
	err := json.Unmarshal(text, &object)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok { // it quotes one character
		return nil, fmt.Errorf("line %d: %w", 1+bytes.Count(text[:syntax.Offset], []byte("\n")), err)
	}
	return jsonRecords(object), nil // any other value has no key
}

// readCSV returns the values of each row, named by the first row.
func readCSV(text []byte) (all []map[string]string, err error) {
	rows, err := csv.NewReader(bytes.NewReader(text)).ReadAll()
	for _, row := range rows[min(1, len(rows)):] {
		record := map[string]string{}
		for i, name := range rows[0] {
			record[name] = row[i]
		}
		all = append(all, record)
	}
	return all, err
}

// readINI returns the values of each section.
func readINI(text []byte) (all []map[string]string, err error) {
	file, err := parseINI(string(text), "=") // the colon of PowerShell's $Env: ends no name
	if err != nil {
		return nil, err
	}
	for _, section := range file.Sections() {
		record := section.KeysHash()
		if endpoint := serviceEndpoint(file, record); endpoint != "" {
			record["endpoint_url"] = endpoint
		}
		all = append(all, record)
	}
	return all, nil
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
	bare := strings.NewReplacer("$env:", "", "export ", "", "set ", "", "aws_", "", "credential_", "", "_", "", "-", "", " ", "")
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
