package install

import (
	"cmp"
	"fmt"
	"io/fs"

	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/loader/archive"
	chart "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/cli/values"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ValueSources are the sources of chart values. Later fields override earlier ones.
type ValueSources struct {
	Environ   []string
	Files     []string // YAML; "-" is standard input
	Set       []string // a.b=c, like Helm's --set
	SetString []string // a.b=c, like Helm's --set-string
	Claim     string   // enables the gateway with this claim
}

// Values returns the merged values, and warnings about unknown environment variables.
func (s ValueSources) Values() (all map[string]any, warnings []string, err error) {
	all, warnings, err = FromEnvironment(s.Environ)
	if err != nil {
		return nil, nil, err
	}
	flags := values.Options{ValueFiles: s.Files, Values: s.Set, StringValues: s.SetString}
	given, err := flags.MergeValues(nil)
	if err != nil {
		return nil, nil, cmdline.Usage(err, "--values takes a YAML file, or - for standard input; --set takes name.of.value=text")
	}
	all = loader.MergeMaps(all, given)
	if s.Claim != "" {
		setValue(all, claimValue, s.Claim)
		setValue(all, enabledValue, true)
	}
	if claim := stringValue(all, claimValue); claim != "" && len(validation.IsDNS1123Subdomain(claim)) > 0 {
		return nil, nil, cmdline.Usage(fmt.Errorf("invalid claim name %.80q", claim),
			`a name has lower-case letters, digits, "-" and ".", and begins and ends with a letter or a digit`)
	}
	return all, warnings, nil
}

func loadChart(from fs.FS) (*chart.Chart, error) {
	var files []*archive.BufferedFile
	err := fs.WalkDir(from, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := fs.ReadFile(from, path)
		files = append(files, &archive.BufferedFile{Name: path, Data: text})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("reading the chart: %w", err)
	}
	c, err := loader.LoadFiles(files)
	if err != nil {
		return nil, fmt.Errorf("reading the chart: %w", err)
	}
	return c, nil
}

// ValidateValues checks values against the chart's schema, without contacting a cluster.
func ValidateValues(from fs.FS, values map[string]any) error {
	c, err := loadChart(from)
	if err == nil {
		_, err = coalesceAndValidate(c, values)
	}
	return err
}

// coalesceAndValidate merges values with the chart's defaults and validates the result against the
// schema. The templates reject other invalid combinations.
func coalesceAndValidate(c *chart.Chart, values map[string]any) (common map[string]any, err error) {
	all, err := util.CoalesceValues(c, values)
	if err != nil {
		return nil, cmdline.Usage(err, "check --set and --values")
	}
	if err := util.ValidateAgainstSchema(c, all); err != nil {
		return nil, cmdline.Usage(schemaError(err), cmp.Or(suggestValues(c.Schema, values), valuesHint))
	}
	return all, nil
}

// valuesHint is the hint for values that the chart rejects.
const valuesHint = "check --set, --values and the environment variables: the chart's README lists all values"
