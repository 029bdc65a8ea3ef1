package sim

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file gives the stored class a stored list. A commit appends the same items to it as to the list in the state, and sometimes
// clears it first. The state's field lengthField says how many items it must have, so it must equal the end of the state's list.
// Invariant I35 checks that the state's list has each completed call once, in order, and no other call.
//
// Methods, shared methods, clients, restored backups and the nodes at rest compare the two lists.

const (
	storedListName = "log"
	lengthField    = "length"
	// firstSeedWithLists is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithLists = 60
)

// listCopy is a worker's record of the stored list in one version of a state.
type listCopy struct {
	generation string
	length     int
}

// addStoredLists adds the operation UseStoredLists to three quarters of the scenarios with a stored class.
func (d randomizer) addStoredLists(p *Plan) {
	if p.storesClass() && p.Seed >= firstSeedWithLists && d.chance(0.75) {
		p.Steps = append(p.Steps, Step{Operation: UseStoredLists})
	}
}

// addListChange appends items to the stored list in the commit c, whose base has the list base.
func (w *world) addListChange(c *limpetv1.Commit, base listCopy, items []string) {
	if base.length == 0 && (!w.usesStoredLists.Load() || !w.observer.latest().view.Has(feature.StoredLists)) {
		return
	}
	change := &limpetv1.FieldChange{Name: storedListName, Operation: limpetv1.FieldChange_APPEND_ITEMS}
	if w.chance(0.15) {
		change.Operation, items = limpetv1.FieldChange_REPLACE_ITEMS, items[w.randomIndex(2):]
	}
	for _, item := range items {
		change.Items = append(change.Items, strconv.Quote(item))
	}
	c.Changes = append(c.Changes, change)
	c.Changes = append(c.Changes, &limpetv1.FieldChange{Name: lengthField, Operation: limpetv1.FieldChange_SET, Value: strconv.Itoa(base.after(c).length)})
}

// after returns the list after a commit, as the libraries compute it.
func (l listCopy) after(c *limpetv1.Commit) listCopy {
	change := listChangeOf(c)
	if l.length == 0 || c.GetDestroy() || change.GetOperation() == limpetv1.FieldChange_REPLACE_ITEMS {
		l = listCopy{generation: c.GetVersion()}
	}
	l.length += len(change.GetItems())
	return l
}

// listChangeOf returns the change of the stored list in a commit, or nil.
func listChangeOf(c *limpetv1.Commit) *limpetv1.FieldChange {
	if i := slices.IndexFunc(c.GetChanges(), (*limpetv1.FieldChange).IsOfList); i >= 0 {
		return c.GetChanges()[i]
	}
	return nil
}

// decodeStoredList returns the stored list of a key, and checks its length against the key's state.
func (w *world) decodeStoredList(fields []*limpetv1.StateField, lists []*limpetv1.ListInfo) (l listCopy) {
	want := "0"
	for _, f := range fields {
		if f.GetName() == lengthField {
			want = f.GetValue()
		}
	}
	for _, info := range lists {
		l = listCopy{info.GetGeneration(), int(info.GetLength())}
	}
	if strconv.Itoa(l.length) != want {
		w.fail("a stored list has %d items, but the commits of its key have stored %s", l.length, want)
	}
	return l
}

// checkItems checks that items are the last ones of the list in a state.
func (w *world) checkItems(reader string, items, inState []string) {
	isSame := func(item, want string) bool { return strings.Trim(item, `"`+padding) == want }
	if len(items) > len(inState) || !slices.EqualFunc(items, inState[len(inState)-len(items):], isSame) {
		w.fail("%s has seen %.40s at the end of a stored list, but the completed calls give %v", reader, items, inState)
	}
}

// readAllItems sets the items of the lists in info, which describes the key k. It gives the lists the generations for workers.
func readAllItems(r clusterapi.ValueReader, k *state.StoredKey, info *limpetv1.StoredKeyInfo) (err error) {
	for i, l := range info.GetLists() {
		l.Generation = k.Lists[i].Generation
		if l.Items, err = r.ReadItems(k.ID, &k.Lists[i], state.ItemRange{Limit: math.MaxInt, MaxBytes: math.MaxInt}); err != nil {
			return err
		}
	}
	return nil
}

// checkStoredList checks a key from readKey. op is the operation that has read it.
func (w *world) checkStoredList(op string, info *limpetv1.StoredKeyInfo) {
	if w.decodeStoredList(info.GetFields(), info.GetLists()).length > 0 {
		w.checkItems(op, info.GetLists()[0].GetItems(), w.decodeList(info.GetFields()))
		w.recordValues("", history.ItemsReadBy+op)
	}
}

// readLastItems lets a method read the end of the stored list in its state. It returns false if the attempt is over.
func (b *execution) readLastItems(reader string, c stateCopy) bool {
	if c.stored.length == 0 {
		return true
	}
	w := b.world
	n := 1 + w.randomIndex(min(c.stored.length, 20))
	answer, err := sendAttemptRequest(b.workerProcess, &limpetv1.LoadItemsRequest{
		TaskRunId: b.key.task, Attempt: b.key.number, Proof: b.assignment.GetJobRunId(),
		List: storedListName, Generation: c.stored.generation, Start: int64(c.stored.length - n), Limit: int32(n),
	}, limpetv1.MemberClient.LoadItems, (*class.Service).LoadItems)
	switch code := status.Code(err); {
	case code == codes.FailedPrecondition, code == codes.InvalidArgument, code == codes.PermissionDenied, code == codes.Unimplemented:
		w.fail("run %s was refused the items of a stored list: %v", b.run, err)
	case err != nil: // the method catches the error
	case answer.GetIsStale():
		w.recordValues("", history.ItemsStale)
		return false
	case len(answer.GetItems()) != n:
		w.fail("run %s has got %d items of a stored list instead of %d", b.run, len(answer.GetItems()), n)
	default:
		w.checkItems("run "+b.run, answer.GetItems(), c.list)
		w.recordValues("", history.ItemsReadBy+reader)
	}
	return true
}

// uploadItems moves the first items of an import into an upload, one in each part. It repeats some parts, and ignores their
// results, because the cluster must refuse an import whose upload is incomplete.
func (w *world) uploadItems(host string, imported *limpetv1.ImportedKey) {
	change := listChangeOf(imported.GetCommit())
	if change.GetOperation() != limpetv1.FieldChange_APPEND_ITEMS {
		return
	}
	for id := w.uuid(); len(change.GetItems()) > 0 && w.chance(0.7); change.Items = change.GetItems()[1:] {
		imported.Upload = &limpetv1.UploadPart{Id: id, Number: imported.GetUpload().GetNumber() + 1}
		part := &limpetv1.UploadListPart{TenantId: tenant, Part: &limpetv1.ListPart{
			Space: keySpace, Key: imported.GetKey(), Part: imported.GetUpload(),
			Changes: []*limpetv1.FieldChange{{Name: storedListName, Operation: change.GetOperation(), Items: change.GetItems()[:1]}},
		}}
		for range 1 + w.randomIndex(2) {
			w.proposeForOperator(host, history.OpUploadItems, &limpetv1.Command{Kind: &limpetv1.Command_UploadListPart{UploadListPart: part}})
		}
		_ = sleep(w.ctx, w.drawDurationBetween(0, 300*time.Millisecond))
	}
}
