package limitstate

import (
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// Keys have one of these forms. The state of clusters contains them, so they can't change:
//
//	WORKFLOW/SUM/VALUE          a concurrency limit of a workflow: its checksum, and the value of its expression
//	&TENANT/SUM/VALUE           a concurrency limit that workflows of a tenant share
//	&TENANT/SUM/VALUE\x00QUEUE  the same, with a queue for each task, so that a task without workers doesn't block the others
//	%TENANT/KEY\x00QUEUE        a rate limit, with a queue for each task
//
// The queue of a run whose ancestor holds a place at the same key begins with "^", the ID of the ancestor's claim and
// "/".
const (
	tenantKeyPrefix  = "&"
	rateKeyPrefix    = "%"
	queueSeparator   = "\x00"
	childQueuePrefix = "^"

	ownerIDLength  = 36 // length of the ID of a workflow or tenant, which is a UUID
	checksumLength = 16

	// maxKeyValueLength is the maximum length of a value in a key, in bytes. Longer values are shortened, because every
	// node has all keys in memory.
	maxKeyValueLength = 96
)

// WorkflowKey returns the key of a workflow's concurrency limit for one value of its expression. The checksum
// identifies the limit.
func WorkflowKey(workflow string, sum uint64, value string) string {
	return workflow + "/" + strconv.FormatUint(sum, 16) + "/" + ShortValue(value)
}

// TenantKey is like [WorkflowKey], but for a limit that workflows of a tenant share.
func TenantKey(tenant string, sum uint64, value string) string {
	return tenantKeyPrefix + WorkflowKey(tenant, sum, value)
}

// QueueKey returns key with the name of a task at the end. So each task has its own queue at a limit that several tasks
// share.
func QueueKey(key, task string) string { return BaseKey(key) + queueSeparator + task }

// ChildKey returns the key for a run whose ancestor has a place at key and waits for the run. Such runs have their own
// queue. above is the ID of the ancestor's claim.
func ChildKey(key, above string) string {
	_, queue, _ := strings.Cut(key, queueSeparator)
	return QueueKey(key, childQueuePrefix+above+"/"+queue)
}

// ClaimAbove returns the ID of the ancestor's claim in a key from [ChildKey], or an empty string for any other key.
func ClaimAbove(key string) string {
	_, queue, _ := strings.Cut(key, queueSeparator)
	if IsRateKey(key) || !strings.HasPrefix(queue, childQueuePrefix) {
		return ""
	}
	above, _, _ := strings.Cut(queue[len(childQueuePrefix):], "/")
	return above
}

// BaseKey returns the key of a concurrency limit without its queue. All queues of a limit share its places, so holders
// are counted by base key. BaseKey returns the key of a rate limit unchanged.
func BaseKey(key string) string {
	if IsRateKey(key) {
		return key
	}
	base, _, _ := strings.Cut(key, queueSeparator)
	return base
}

// IsTenantKey reports whether the key belongs to a concurrency limit that workflows share.
func IsTenantKey(key string) bool { return strings.HasPrefix(key, tenantKeyPrefix) }

// SplitKey returns the ID of the workflow, or of the tenant for a shared limit, and the checksum of the limit. It
// returns false for a rate limit.
func SplitKey(key string) (owner string, sum uint64, ok bool) {
	key = strings.TrimPrefix(key, tenantKeyPrefix)
	if len(key) < ownerIDLength+1+checksumLength {
		return "", 0, false
	}
	sum, err := strconv.ParseUint(key[ownerIDLength+1:ownerIDLength+1+checksumLength], 16, 64)
	return key[:ownerIDLength], sum, err == nil
}

// KeyValue returns the value of the expression in a key, or the key of a rate limit.
func KeyValue(key string) string {
	if _, value, ok := SplitRateKey(key); ok {
		return value
	}
	key = strings.TrimPrefix(BaseKey(key), tenantKeyPrefix)
	return key[min(len(key), ownerIDLength+1+checksumLength+1):]
}

// LimitPrefix returns the beginning of a key, without the value of the limit's expression. It is the same for all keys
// of a limit.
func LimitPrefix(key string) string {
	if IsRateKey(key) {
		limit, _, _ := strings.Cut(key, queueSeparator)
		return limit
	}
	whole := ownerIDLength + 1 + checksumLength
	if IsTenantKey(key) {
		whole += len(tenantKeyPrefix)
	}
	return key[:min(len(key), whole)]
}

// separatorReplacer replaces the characters that separate the parts of a key by spaces, so that a value can't contain
// them.
var separatorReplacer = strings.NewReplacer("\n", " ", queueSeparator, " ") //nolint:gochecknoglobals // never changed

// ShortValue returns the value itself. If it is longer than maxKeyValueLength or contains a separator, ShortValue
// returns its beginning and a checksum instead, so that different values stay different.
func ShortValue(value string) string {
	if len(value) <= maxKeyValueLength && !strings.ContainsAny(value, "\n"+queueSeparator) {
		return value
	}
	sums := strconv.FormatUint(xxhash.Sum64String(value), 16) + strconv.FormatUint(xxhash.Sum64String(value+"\x00"), 16)
	return separatorReplacer.Replace(strings.ToValidUTF8(value[:min(len(value), maxKeyValueLength/2)], "")) + "~" + sums
}

// RateLimitID returns the ID of a rate limit, which is unique among all tenants.
func RateLimitID(tenant, key string) string { return tenant + "/" + ShortValue(key) }

// RateKey returns the key of a rate limit with the queue of one task.
func RateKey(tenant, key, task string) string {
	return rateKeyPrefix + RateLimitID(tenant, key) + queueSeparator + task
}

// IsRateKey reports whether the key belongs to a rate limit.
func IsRateKey(key string) bool { return strings.HasPrefix(key, rateKeyPrefix) }

// SplitRateKey returns the tenant and the name of a rate limit. It returns false for the key of a concurrency limit.
func SplitRateKey(key string) (tenant, name string, ok bool) {
	id, _, _ := strings.Cut(strings.TrimPrefix(key, rateKeyPrefix), queueSeparator)
	tenant, name, _ = strings.Cut(id, "/")
	return tenant, name, IsRateKey(key)
}
