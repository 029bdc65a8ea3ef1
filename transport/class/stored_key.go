package class

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// MaxStoredKeysPerCall limits the keys in a page, an import and a deletion.
	MaxStoredKeysPerCall     = 1000
	defaultStoredKeysPerPage = 100
	// maxPageBytes ends a page early. With one more key, the page still fits into a gRPC message of 4 MiB.
	maxPageBytes = 2 << 20
	// minLateness is how long a timer must have been due without a run before it is described as late.
	minLateness = 5 * time.Second
)

// CheckStoredKey returns an error if the name of a class or its key is invalid.
func CheckStoredKey(space, key string) error {
	if key == "" {
		return input.Invalid("key", key, "must not be empty", "")
	}
	return checkKeyPrefix(space, "key", key)
}

func checkKeyPrefix(space, field, prefix string) error {
	if why := definition.CheckKeySpace(space); why != nil {
		return refusal.New(fsm.CodeInvalid, "class", space, *why)
	}
	return input.Text(field, prefix, definition.MaxStickyKeyBytes)
}

// StoredClassName returns the name under which the keys of a class are stored. Users may write Chat, as in their code, but
// the libraries register chat.
func StoredClassName(view state.View, t state.TenantID, name string) string {
	if lower := strings.ToLower(name); lower != name && !view.HasStoredKeys(t, name) {
		return lower
	}
	return name
}

// ImportConflicts returns the result of [fsm.ImportConflict] for each key. It includes all commits from before the call.
func ImportConflicts(ctx context.Context, d *call.Cluster, t state.TenantID, keys []*limpetv1.ImportedKey) (codes []string, _ error) {
	for _, x := range keys {
		if err := cmp.Or(CheckStoredKey(x.GetSpace(), x.GetKey()), checkRevision(x)); err != nil {
			return nil, err
		}
	}
	values, err := readCurrentValues(ctx, d)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	var outliving []string // names of the keys that keep their expiry
	for _, x := range keys {
		id := state.NewKeyID(t, x.GetSpace(), x.GetKey())
		current, err := values.Keys().Get(id)
		if err != nil {
			return nil, err
		}
		conflict := fsm.ImportConflict(values.View, id, current, x.GetRevision())
		codes = append(codes, string(conflict))
		if conflict == "" && fsm.OutlivesImportedExpiry(values.View, current, x.GetExpiresUnixMs()) {
			outliving = append(outliving, id.Name())
		}
	}
	if len(outliving) > 0 {
		d.Warn(ctx, fmt.Sprintf(`%d key(s), such as %q, expire later than "expires" says, or never, and --replace keeps it that way; `+
			"to apply \"expires\", use `limpet key import --replace --force`", len(outliving), outliving[0]))
	}
	return codes, nil
}

func checkRevision(x *limpetv1.ImportedKey) error {
	const maxBytes = 64
	return input.Text("revision", x.GetRevision(), maxBytes)
}

// readCurrentValues returns a state that includes all commits from before the call. The caller must close it.
func readCurrentValues(ctx context.Context, d *call.Cluster) (call.Values, error) {
	if err := d.WaitUpToDate(ctx); err != nil {
		return call.Values{}, err
	}
	return d.ReadValues(ctx)
}

// StoredKey returns the stored data of a key with its cursor, or nil if it has none. It includes all commits from before the call.
func StoredKey(ctx context.Context, d *call.Cluster, t state.TenantID, space, key string) (out *limpetv1.StoredKeyInfo, cursor state.KeyCursor, err error) {
	if err := CheckStoredKey(space, key); err != nil {
		return nil, cursor, err
	}
	values, err := readCurrentValues(ctx, d)
	if err != nil {
		return nil, cursor, err
	}
	defer values.Close()
	view := values.View
	k, err := values.Keys().Get(state.NewKeyID(t, StoredClassName(view, t, space), key))
	if k == nil {
		return nil, cursor, err
	}
	if k, err = values.Load(k); err != nil {
		return nil, cursor, err
	}
	return DescribeStoredKey(view, k, true), view.CursorOfStoredKey(k), nil
}

// ListStoredKeys returns a page of the stored keys of a class. It includes all commits from before the call.
func ListStoredKeys(ctx context.Context, d *call.Cluster, t state.TenantID, r *limpetv1.ListStatesRequest) (*limpetv1.ListStatesResponse, error) {
	prefixErr, afterErr := checkKeyPrefix(r.GetSpace(), "prefix", r.GetPrefix()), checkKeyPrefix(r.GetSpace(), "after", r.GetAfter())
	if err := cmp.Or(prefixErr, afterErr, input.Range("limit", r.GetLimit(), 0, MaxStoredKeysPerCall)); err != nil {
		return nil, err
	}
	values, err := readCurrentValues(ctx, d)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	view, limit := values.View, int(cmp.Or(r.GetLimit(), defaultStoredKeysPerPage))
	out, bytes := &limpetv1.ListStatesResponse{}, 0
	space := StoredClassName(view, t, r.GetSpace())
	list := values.Keys().List
	if r.GetOnlyFailing() {
		list = values.Keys().ListFailing
	}
	for k, err := range list(state.NewKeyID(t, space, r.GetPrefix()), state.NewKeyID(t, space, r.GetAfter()+"\x00")) {
		if err != nil {
			return nil, err
		}
		if n := len(out.GetKeys()); n == limit || bytes >= maxPageBytes {
			out.Next = out.GetKeys()[n-1].GetKey()
			break
		}
		if r.GetWithValues() {
			if k, err = values.Load(k); err != nil {
				return nil, err
			}
		}
		info := DescribeStoredKey(view, k, r.GetWithValues())
		if r.GetWithItems() {
			if err := addFirstItems(values, k, info); err != nil {
				return nil, err
			}
		}
		out.Keys, bytes = append(out.Keys, info), bytes+proto.Size(info)
	}
	return out, nil
}

// DescribeStoredKey converts the data of a key. The result has fields and the arguments of timers only if withValues is true.
// Then k must come from [call.Values.Load].
func DescribeStoredKey(view state.View, k *state.StoredKey, withValues bool) *limpetv1.StoredKeyInfo {
	unixMillis := func(at state.Instant) int64 {
		return time.Unix(0, view.Wall()).Add(at.Sub(view.Now())).Round(time.Millisecond).UnixMilli()
	}
	out := &limpetv1.StoredKeyInfo{
		Space: k.ID.Space(), Key: k.ID.Key(), Version: k.Version, Bytes: int64(k.Size()), UpdatedUnixMs: time.Unix(0, k.UpdatedWall).UnixMilli(),
		Lists: describeLists(k, view.GenerationForReaders),
	}
	if at := view.ExpiryOf(k); at != 0 {
		out.ExpiresUnixMs = unixMillis(at)
	}
	if withValues {
		out.Fields, out.Revision = StateFields(k), fsm.Revision(view, k)
	}
	for i := range k.Timers {
		t := &k.Timers[i]
		info := &limpetv1.TimerInfo{
			Name: t.Name, Method: t.Method, DueUnixMs: time.Unix(0, t.DueWall).UnixMilli(), RunId: string(t.Run), IsRunning: t.IsRunning, Failures: t.Failures,
		}
		if info.Steps = int32(len(t.Steps)); t.IsRunning {
			info.Steps = view.CountMethodSteps(view.MustRun(t.Run).Tasks[0])
		}
		if withValues {
			info.Argument, info.Hints = t.Argument, t.Hints
		}
		if t.Run != "" || t.WasTriedBeforeImport { // before the first try, copies of an exported line must not share an ID
			info.CallId = t.CallID
		}
		if t.Failures > 0 && !t.IsRunning && !t.IsHalted() {
			info.RetryUnixMs = unixMillis(t.DueAt)
		}
		switch {
		case t.IsDueAt(state.Stamp{Instant: view.Now().Add(-minLateness), Wall: view.Wall() - int64(minLateness)}):
			info.Problem = "it is late, and waits behind other timers or calls"
		case t.Problem == nil:
		case t.Problem.Code == cause.MethodNotStored: // this sentence has no subject
			info.Problem = "the method " + t.Method + " " + say.Reason(*t.Problem)
		default:
			info.Problem = "the call of " + t.Method + " can't start: " + say.Reason(*t.Problem)
		}
		out.Timers = append(out.Timers, info)
	}
	return out
}

// StateFields returns the top-level fields of a key from [call.Values.Load].
func StateFields(k *state.StoredKey) []*limpetv1.StateField {
	out := make([]*limpetv1.StateField, len(k.Values))
	for i := range k.Values {
		out[i] = &limpetv1.StateField{Name: k.Values[i].Name, Value: k.Values[i].JSON()}
	}
	return out
}

// GetState returns the stored data of a key.
func (s *Service) GetState(ctx context.Context, r *limpetv1.GetStateRequest) (*limpetv1.GetStateResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	stored, _, err := StoredKey(ctx, s.Cluster, t, r.GetSpace(), r.GetKey())
	return &limpetv1.GetStateResponse{Stored: stored}, err
}

// ListStates returns a page of the stored keys of a class.
func (s *Service) ListStates(ctx context.Context, r *limpetv1.ListStatesRequest) (*limpetv1.ListStatesResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	page, err := ListStoredKeys(ctx, s.Cluster, t, r)
	hasLists := func(k *limpetv1.StoredKeyInfo) bool { return len(k.GetLists()) > 0 }
	if r.GetWithValues() && !r.GetWithItems() && slices.ContainsFunc(page.GetKeys(), hasLists) {
		s.Cluster.Warn(ctx, "this export lacks the stored lists of its keys, so importing it with --replace --force would delete them; "+
			"set with_items")
	}
	return page, err
}
