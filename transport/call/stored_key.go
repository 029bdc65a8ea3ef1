package call

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/input"
)

const (
	defaultStoredKeysPerPage = 100
	maxStoredKeysPerPage     = 1000
	// maxPageBytes ends a page early. With one more key, the page still fits into a gRPC message of 4 MiB.
	maxPageBytes = 2 << 20
)

// CheckStoredKey returns the ID of the key of a class, or an error if one of the two names is invalid.
func CheckStoredKey(t state.TenantID, space, key string) (state.KeyID, error) {
	if key == "" {
		return "", input.Invalid("key", key, "must not be empty", "")
	}
	return checkKeyPrefix(t, space, "key", key)
}

func checkKeyPrefix(t state.TenantID, space, field, prefix string) (state.KeyID, error) {
	if why := definition.CheckKeySpace(space); why != nil {
		return "", refusal.New(fsm.CodeInvalid, "class", space, *why)
	}
	return state.NewKeyID(t, space, prefix), input.Text(field, prefix, definition.MaxStickyKeyBytes)
}

// StoredKey returns the stored data of a key, or nil if it has none. It includes all commits from before the call.
func (d *Cluster) StoredKey(ctx context.Context, t state.TenantID, space, key string) (*limpetv1.StoredKeyInfo, error) {
	id, err := CheckStoredKey(t, space, key)
	if err == nil {
		err = d.WaitUpToDate(ctx)
	}
	if err != nil {
		return nil, err
	}
	view := clusterapi.ViewNow(d.Backend)
	var out *limpetv1.StoredKeyInfo
	if k, ok := view.StoredKey(id); ok {
		out = DescribeStoredKey(view, k, true)
	}
	return out, nil
}

// ListStoredKeys returns a page of the stored keys of a class. It includes all commits from before the call.
func (d *Cluster) ListStoredKeys(ctx context.Context, t state.TenantID, r *limpetv1.ListStatesRequest) (*limpetv1.ListStatesResponse, error) {
	prefix, prefixErr := checkKeyPrefix(t, r.GetSpace(), "prefix", r.GetPrefix())
	after, afterErr := checkKeyPrefix(t, r.GetSpace(), "after", r.GetAfter())
	if err := cmp.Or(prefixErr, afterErr, input.Range("limit", r.GetLimit(), 0, maxStoredKeysPerPage)); err != nil {
		return nil, err
	}
	if err := d.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	view, limit := clusterapi.ViewNow(d.Backend), int(cmp.Or(r.GetLimit(), defaultStoredKeysPerPage))
	out, bytes := &limpetv1.ListStatesResponse{}, 0
	for k := range view.StoredKeys(prefix, after+"\x00") {
		if n := len(out.GetKeys()); n == limit || bytes >= maxPageBytes {
			out.Next = out.GetKeys()[n-1].GetKey()
			break
		}
		info := DescribeStoredKey(view, k, r.GetWithValues())
		out.Keys, bytes = append(out.Keys, info), bytes+proto.Size(info)
	}
	return out, nil
}

// DescribeStoredKey converts the data of a key. The result has fields and the arguments of timers only if withValues is true.
func DescribeStoredKey(view state.View, k *state.StoredKey, withValues bool) *limpetv1.StoredKeyInfo {
	unixMillis := func(at state.Instant) int64 { return time.Unix(0, view.Wall()).Add(at.Sub(view.Now())).UnixMilli() }
	out := &limpetv1.StoredKeyInfo{
		Space: k.ID.Space(), Key: k.ID.Key(), Version: k.Version, Bytes: int64(k.Size()), UpdatedUnixMs: time.Unix(0, k.UpdatedWall).UnixMilli(),
	}
	if k.ExpiresAt != 0 {
		out.ExpiresUnixMs = unixMillis(k.ExpiresAt)
	}
	if withValues {
		out.Fields = StateFields(k)
	}
	for i := range k.Timers {
		t := &k.Timers[i]
		info := &limpetv1.TimerInfo{
			Name: t.Name, Method: t.Method, DueUnixMs: time.Unix(0, t.DueWall).UnixMilli(), RunId: string(t.Run), IsRunning: t.IsRunning, Failures: t.Failures,
		}
		if withValues {
			info.Argument, info.Hints = t.Argument, t.Hints
		}
		if t.Failures > 0 && !t.IsRunning {
			info.RetryUnixMs = unixMillis(t.DueAt)
		}
		if t.Problem != nil {
			info.Problem = "the call of " + t.Method + " can't start: " + say.Reason(*t.Problem)
		}
		out.Timers = append(out.Timers, info)
	}
	return out
}

// StateFields returns the top-level fields of a state.
func StateFields(k *state.StoredKey) []*limpetv1.StateField {
	out := make([]*limpetv1.StateField, len(k.Values))
	for i := range k.Values {
		out[i] = &limpetv1.StateField{Name: k.Values[i].Name, Value: k.Values[i].JSON()}
	}
	return out
}
