package podinfo

import (
	"maps"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
)

// HolderResources returns the smallest requests and limits for a holder that include the configured ones and satisfy
// a namespace's LimitRanges. The default is zero, which fits on a full node and in an exhausted quota. The zero is
// written out, because a LimitRange would fill in a missing value, and a quota would refuse one.
func HolderResources(configured corev1.ResourceRequirements, ranges []corev1.LimitRange) corev1.ResourceRequirements {
	requests := corev1.ResourceList{corev1.ResourceCPU: {}, corev1.ResourceMemory: {}}
	limits := corev1.ResourceList{}
	maps.Copy(requests, configured.Requests)
	maps.Copy(limits, configured.Limits)
	hasRatio := map[corev1.ResourceName]bool{}
	for _, r := range ranges {
		for _, item := range r.Spec.Limits {
			if item.Type == corev1.LimitTypePersistentVolumeClaim {
				continue
			}
			// Every resource that the item mentions gets a request, of at least the item's minimum.
			for _, list := range []corev1.ResourceList{item.Min, item.Max, item.Default, item.DefaultRequest, item.MaxLimitRequestRatio} {
				for name := range list {
					requests[name] = larger(requests[name], item.Min[name])
				}
			}
			for name := range item.MaxLimitRequestRatio {
				hasRatio[name] = true
			}
		}
	}
	sufficient := corev1.ResourceList{
		corev1.ResourceCPU: resource.MustParse("100m"), corev1.ResourceMemory: resource.MustParse("32Mi"), corev1.ResourceEphemeralStorage: resource.MustParse("8Mi"),
	}
	for name, request := range requests {
		// A limit of zero means none, except for ephemeral storage: kubelet would evict the Pod.
		needsLimit := !request.IsZero() || hasRatio[name] || name == corev1.ResourceEphemeralStorage
		if _, isConfigured := limits[name]; needsLimit && !isConfigured {
			limits[name] = sufficient[name]
		}
		limits[name] = larger(limits[name], request)
		if hasRatio[name] {
			requests[name] = limits[name]
		}
	}
	return corev1.ResourceRequirements{Requests: requests, Limits: limits}
}

// larger compares approximately. The owner of a namespace writes its LimitRanges, and the time that Quantity.Cmp takes
// grows with the exponent.
func larger(a, b resource.Quantity) resource.Quantity {
	if b.AsApproximateFloat64() > a.AsApproximateFloat64() {
		return b
	}
	return a
}
