package admin

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// In the statuses of a request, refusedStatus selects the calls that have ended with an AppError. Their real status is failedStatus.
const refusedStatus, failedStatus = "refused", "failed"

// refusedAsFailed replaces refusedStatus in a list of statuses. [refusalFilter] makes the distinction instead.
func refusedAsFailed(statuses string) string {
	words := strings.Split(statuses, ",")
	for i, word := range words {
		if strings.EqualFold(strings.TrimSpace(word), refusedStatus) {
			words[i] = failedStatus
		}
	}
	return strings.Join(words, ",")
}

// refusalFilter returns the condition of a request for its failed runs. The status failed includes the refused calls, unless
// the request leaves them out.
func refusalFilter(r *limpetv1.ListRunsRequest) runfilter.RefusalFilter {
	words := strings.Fields(strings.ReplaceAll(strings.ToLower(r.GetStatus()), ",", " "))
	switch wantsRefused := slices.Contains(words, refusedStatus); {
	case wantsRefused && !slices.Contains(words, failedStatus):
		return runfilter.OnlyRefused
	case !wantsRefused && r.GetWithoutRefused():
		return runfilter.WithoutRefused
	}
	return ""
}
