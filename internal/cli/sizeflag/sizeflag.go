// Package sizeflag parses the sizes in the CLI's flags.
package sizeflag

import (
	"fmt"
	"regexp"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/internal/usertext"
)

var (
	numberAndUnit = regexp.MustCompile(`^([0-9.]+(?:[eE][0-9]+)?) *([A-Za-z]*)$`)
	// Lower case is ambiguous: Docker reads 1g as 1Gi, and Kubernetes reads 500m as half a byte.
	knownUnit = regexp.MustCompile(`^([kMGTP]|[KMGTP]i)?B?$`)
)

// Parse parses a Kubernetes quantity from least to most. The unit may end in B, as in 1GB and 1 GiB.
func Parse(text, least, most string) (*resource.Quantity, error) {
	outOfRange := fmt.Errorf("must be from %s to %s, such as 500Mi or 1.5Gi", least, most)
	parts := numberAndUnit.FindStringSubmatch(usertext.Value(text))
	if parts == nil {
		return nil, outOfRange
	}
	number, typedUnit := parts[1], parts[2]
	unit := knownUnit.FindStringSubmatch(typedUnit)
	if unit == nil {
		return nil, fmt.Errorf("%.20q is not a unit of size: use Mi, Gi or Ti for powers of 1024, or M, G or T for powers of 1000", typedUnit)
	}
	size, err := resource.ParseQuantity(number + unit[1])
	switch {
	case err == nil && size.Cmp(resource.MustParse(least)) >= 0 && size.Cmp(resource.MustParse(most)) <= 0:
		return resource.NewQuantity(size.Value(), resource.BinarySI), nil // the API takes no exponent
	case typedUnit == "":
		return nil, fmt.Errorf("%w; a number without a unit counts bytes", outOfRange)
	}
	return nil, outOfRange
}

// Flag is a flag with a number of bytes in a range.
type Flag struct {
	Least, Most string
	// Size is nil for a flag that has no default and was not passed.
	Size *resource.Quantity
}

// Type implements pflag.Value.
func (f *Flag) Type() string { return "size" }

// String implements pflag.Value.
func (f *Flag) String() string {
	if f.Size == nil {
		return ""
	}
	return f.Size.String()
}

// Set implements pflag.Value.
func (f *Flag) Set(text string) (err error) {
	f.Size, err = Parse(text, f.Least, f.Most)
	return err
}
