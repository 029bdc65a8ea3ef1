package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Before an upgrade that moves stored values to the disks, imported keys fill the quota. They leave less than the size of two
// such keys, for the calls of rolling_stored.go. Afterwards, each node must have all keys, and a key must be able to grow.
const (
	smallMaxLiveBytes = "32MiB" // half of it is the quota for stored keys in memory
	fillerBytes       = 200 << 10
	grownFillerBytes  = 4 * fillerBytes
	maxFillers        = 100
	quotaPatience     = 30 * time.Second
)

func fillerKey(n int) string { return "filler-" + strconv.Itoa(n) }

// fillerValue returns a JSON string with about the given length, which differs for each key.
func fillerValue(n, bytes int) string {
	word := fillerKey(n)
	return strconv.Quote(strings.Repeat(word, bytes/len(word)))
}

func (l *Lab) importFiller(ctx context.Context, n, bytes int) error {
	ctx, cancel := context.WithTimeout(l.asAdmin(ctx), quotaPatience)
	defer cancel()
	_, err := l.nodes[0].admin().ImportStoredKeys(ctx, &limpetv1.ImportStoredKeysRequest{Replace: true, Keys: []*limpetv1.ImportedKey{{
		Space: tallyClass, Key: fillerKey(n),
		Commit: &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "text", Operation: limpetv1.FieldChange_SET, Value: fillerValue(n, bytes)}}},
	}}})
	return err
}

// fillStoredQuota lowers the quota, and fills it. It returns the number of keys. No calls of stored keys may run meanwhile.
func (l *Lab) fillStoredQuota(ctx context.Context) (keys int, err error) {
	admin := l.nodes[0].admin()
	if _, err := admin.ChangeSettings(l.asAdmin(ctx), &limpetv1.ChangeSettingsRequest{Settings: map[string]string{"max-live-bytes": smallMaxLiveBytes}}); err != nil {
		return 0, fmt.Errorf("lower the quota for stored keys: %w", err)
	}
	for ; keys < maxFillers; keys++ {
		if err = l.importFiller(ctx, keys, fillerBytes); err != nil {
			break
		}
	}
	if status.Code(err) != codes.ResourceExhausted || keys < maxFillers/2 {
		return 0, errors.Join(fmt.Errorf("the quota has taken %d keys of %d bytes, want a refusal after 16 MiB", keys, fillerBytes), err)
	}
	keys--
	if _, err := admin.DeleteStoredKeys(l.asAdmin(ctx), &limpetv1.DeleteStoredKeysRequest{Space: tallyClass, Keys: []string{fillerKey(keys)}}); err != nil {
		return 0, fmt.Errorf("delete a key at the full quota: %w", err)
	}
	if err := l.importFiller(ctx, 0, grownFillerBytes); status.Code(err) != codes.ResourceExhausted {
		return 0, errors.Join(errors.New("the full quota hasn't refused the growth of a key"), err)
	}
	return keys, nil
}

// checkFillers lets the first key grow beyond the old quota, and then reads all keys at all nodes. If the nodes can park
// keys, it first waits for that.
func (l *Lab) checkFillers(ctx context.Context, keys int) error {
	var refusal error
	if err := waitUntil(ctx, quotaPatience, "the quota to follow the disks", func() bool {
		refusal = l.importFiller(ctx, 0, grownFillerBytes)
		return refusal == nil
	}); err != nil {
		return errors.Join(err, refusal)
	}
	if l.parksSoon() {
		if err := waitUntil(ctx, quotaPatience, "the keys of the older build to be parked", func() bool {
			parked, err := l.readMetric(ctx, l.nodes[0], "limpet_parked_keys")
			return err == nil && int(parked) >= keys
		}); err != nil {
			return err
		}
	}
	sizes := slices.Repeat([]int{fillerBytes}, keys)
	sizes[0] = grownFillerBytes
	for _, node := range l.nodes {
		for n, bytes := range sizes {
			res, err := limpetv1.NewMemberClient(node.conn).GetState(l.asAdmin(ctx), &limpetv1.GetStateRequest{Space: tallyClass, Key: fillerKey(n)})
			if fields := res.GetStored().GetFields(); len(fields) != 1 || fields[0].GetValue() != fillerValue(n, bytes) {
				return errors.Join(fmt.Errorf("%s doesn't return the imported value of %s/%s", node.name, tallyClass, fillerKey(n)), err)
			}
		}
	}
	return nil
}
