package policy

import (
	"fmt"
	"math"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Unlimited is the value of a limit that does not apply.
const Unlimited = math.MaxInt64

// Amounts are v1alpha1.Totals as numbers. Sizes are in bytes.
type Amounts struct {
	Objects  int64 `json:"objects"`
	NodeDisk int64 `json:"node_disk"`
	Holders  int64 `json:"holders"`
	Stored   int64 `json:"stored"`
}

// with returns a with the values that t sets.
func (a Amounts) with(t v1alpha1.Totals) Amounts {
	if t.Objects != 0 {
		a.Objects = int64(t.Objects)
	}
	if t.NodeDisk != nil {
		a.NodeDisk = t.NodeDisk.Value()
	}
	if t.Holders != nil {
		a.Holders = int64(*t.Holders)
	}
	if t.Stored != nil {
		a.Stored = t.Stored.Value()
	}
	return a
}

// DefaultLimits returns each user's limits under a policy that sets none. They admit 20 workspaces of the default size,
// of which five are mounted, and ten mounted forks of full ones.
func DefaultLimits() Amounts {
	return Amounts{Objects: 100, NodeDisk: 160 << 30, Holders: 8, Stored: 1 << 40}
}

// Limits returns the limits of a request under a policy, which may be nil. docs/design/tenancy.md#limits explains them.
func Limits(p *v1alpha1.MountPolicy, a v1alpha1.Access) Amounts {
	if a.UserName() == "" {
		return Amounts{Unlimited, Unlimited, Unlimited, Unlimited}
	}
	limits := DefaultLimits()
	if p == nil || p.Spec.Limits == nil {
		return limits
	}
	return limits.with(*p.Spec.Limits)
}

// RoundUp rounds bytes up to whole mebibytes, for display.
func RoundUp(bytes int64) int64 {
	const mebibyte = 1 << 20
	return (bytes + mebibyte - 1) &^ (mebibyte - 1)
}

// Exceeded returns the message for a request that would exceed a field of its policy's limits.
func Exceeded(a v1alpha1.Access, field string, used, limit any, remedy string) string {
	return fmt.Sprintf("%s uses %v of the %v that limits.%s of the MountPolicy %s allows in this namespace: %s", a.UserName(), used, limit, field, a.PolicyName(), remedy)
}
