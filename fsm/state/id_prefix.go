package state

import "strings"

// maxPrefixMatches is the maximum number of results of a search by prefix. Two are enough to show that a prefix is
// ambiguous.
const maxPrefixMatches = 2

// RunsWithPrefix returns up to two runs of a tenant whose IDs begin with prefix.
//
//go:noinline
func (v View) RunsWithPrefix(t TenantID, prefix string) []*Run {
	return findByPrefix(tablesOf(v).runs().Ascend, RunID(prefix), func(r *Run) bool { return r.Tenant == t })
}

// TaskRunsWithPrefix returns up to two task runs of a tenant whose IDs begin with prefix.
//
//go:noinline
func (v View) TaskRunsWithPrefix(t TenantID, prefix string) []*TaskRun {
	return findByPrefix(tablesOf(v).tasks().Ascend, TaskRunID(prefix), func(x *TaskRun) bool { return x.Tenant == t })
}

func findByPrefix[K ~string, V any](ascend func(K, func(K, *V) bool), prefix K, ours func(*V) bool) (out []*V) {
	ascend(prefix, func(id K, x *V) bool {
		is := strings.HasPrefix(string(id), string(prefix))
		if is && ours(x) {
			out = append(out, x)
		}
		return is && len(out) < maxPrefixMatches
	})
	return out
}
