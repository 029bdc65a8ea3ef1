package main

import (
	"cmp"
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// checkLimits returns a finding for each limit that is nearly reached. The limit of a tenant is never critical, because
// the cluster continues to serve the other tenants.
func checkLimits(uses []*limpetv1.LimitUse, at thresholds) (out []finding) {
	for _, u := range uses {
		percent := fsm.LimitUse{Used: int(u.GetUsed()), Max: int(u.GetMax())}.Percent()
		if percent < at.LimitWarning {
			continue
		}
		severity, owner := gradeWarning, cmp.Or(u.GetNode(), "the cluster")
		if u.GetTenant() != "" {
			owner = "tenant " + u.GetTenant()
		} else if percent >= at.LimitCritical {
			severity = gradeCritical
		}
		amount := fmt.Sprintf("%d of %d", u.GetUsed(), u.GetMax())
		if strings.HasSuffix(u.GetName(), "bytes") {
			amount = clusterapi.Size(uint64(u.GetUsed())) + " of " + clusterapi.Size(uint64(u.GetMax()))
		}
		effect := "work is refused"
		if strings.HasPrefix(u.GetName(), "stored-") {
			effect = "stored keys can't grow"
		}
		out = append(out, finding{severity, fmt.Sprintf("%s uses %d%% of the limit %s (%s), above which %s; %s",
			owner, percent, u.GetName(), amount, effect, limitAdvice(u))})
	}
	return out
}

// limitAdvice returns what an operator can do about a limit that is nearly reached.
func limitAdvice(u *limpetv1.LimitUse) string {
	switch name := u.GetName(); name {
	case "max-live-runs", "max-live-bytes":
		return "add workers, cancel runs, or raise it with `limpet settings set " + name + "=N`"
	case "live-runs", "live-bytes", "new-runs":
		return "to raise it, use `" + commandWithValue("limpet tenant set {} --"+name+" N", u.GetTenant()) + "`"
	case "sticky-keys":
		return "shorten the idle time of keys, or raise the limit of a tenant with `limpet tenant set TENANT --sticky-keys N`"
	case "topic-bytes":
		return "delete topics with `limpet topic delete`, or change the limits of a tenant with `limpet tenant set TENANT --topic-age DURATION --topic-bytes N`"
	case "stored-bytes":
		raise := "enlarge the disks, or raise it with `limpet settings set max-stored-bytes=N`"
		if u.GetTenant() != "" {
			raise = "raise it with `" + commandWithValue("limpet tenant set {} --stored-bytes N", u.GetTenant()) + "`"
		}
		return "delete keys with `limpet key delete`, give classes a shorter keep, or " + raise
	case "stored-memory-bytes":
		return "give classes a shorter idle time or a lower max_keys, or raise max-live-bytes, of which the names and timers of the keys in use can use half"
	case "memory-bytes":
		return "give the node more memory, or reduce the unfinished runs"
	case "max-connections":
		return "raise the setting of the node, or add nodes"
	case "task-runs":
		return "add workers, or start fewer or smaller workflows"
	case "output-bytes":
		return "let tasks send fewer log lines and less streamed output"
	case "worker-bytes":
		return "register fewer workers, or fewer actions and labels"
	case "open-conditions":
		return "let fewer tasks wait for the same event, or use cheaper expressions"
	case "idempotency-keys", "idempotency-key-bytes", "caller-keys":
		return "let idempotency keys expire earlier"
	case "tokens":
		return "revoke tokens that are not needed"
	case "revocations", "revocations-by-id":
		return "give new tokens a shorter --ttl, and revoke tokens by their text instead of their ID"
	case "tenants", "filters", "schedules":
		return "delete " + name + " that are not needed"
	case "workflow-bytes", "filter-bytes", "schedule-bytes", "webhook-bytes":
		return "delete " + strings.TrimSuffix(name, "-bytes") + "s that are not needed"
	case "rate-limits":
		return "delete rate limits that are not needed"
	}
	return "reduce the use of this limit"
}

// checkKeyLimits returns one finding for the stored keys that are nearly full. It is never critical, because other keys work.
func checkKeyLimits(fullestFirst []*limpetv1.KeyLimitUse, at thresholds) []finding {
	const maxNamedKeys = 5
	var texts []string
	for _, u := range fullestFirst {
		if percentOfKeyLimit(u) < at.LimitWarning {
			break
		}
		if len(texts) == maxNamedKeys {
			texts = append(texts, "more keys are nearly full")
			break
		}
		name := "key " + output.Key(u.GetSpace()+"/"+u.GetKey())
		if u.GetTenant() != "" {
			name = fmt.Sprintf("a key of class %q of tenant %s", u.GetSpace(), u.GetTenant())
		}
		texts = append(texts, name+" "+describeKeyLimit(u))
	}
	if len(texts) == 0 {
		return nil
	}
	return []finding{{gradeWarning, strings.Join(append(texts, keyLimitAdvice), "; ")}}
}

const keyLimitAdvice = "a call that exceeds the limit fails, so remove old data, move it into a StoredList, or spread it over more keys"

func percentOfKeyLimit(u *limpetv1.KeyLimitUse) int {
	return fsm.LimitUse{Used: int(u.GetUsed()), Max: int(u.GetMax())}.Percent()
}

// describeKeyLimit returns words that follow the name of a key, as in "is 90% full (900 of 1000 fields)".
func describeKeyLimit(u *limpetv1.KeyLimitUse) string {
	amount := fmt.Sprintf("%d of %d %s", u.GetUsed(), u.GetMax(), u.GetLimit())
	if u.GetLimit() == "bytes" {
		amount = formatBytes(u.GetUsed()) + " of " + formatBytes(u.GetMax())
	}
	if u.GetLargestField() != "" {
		amount += fmt.Sprintf(", largest field %q", u.GetLargestField())
	}
	return fmt.Sprintf("is %d%% full (%s)", percentOfKeyLimit(u), amount)
}
