package sim

import (
	"context"
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file gives the stored class a stored list. A commit appends items to it, and sometimes clears or cuts it first. The same commit
// sets the state's field listCopyField to the items and the generation that the list must have. Invariant I35 checks that the state
// has each completed call once, in order, and no other call.
//
// Methods, shared methods, clients, exports, restored backups and the nodes at rest compare the list with this field.

const (
	storedListName = "log"
	listCopyField  = "copy"
	// firstSeedWithLists is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithLists = 60
	// maxRowBytes is the size up to which the nodes put several items into one row. Two padded items exceed it.
	maxRowBytes = 16 << 10
	// manyItems is the number of items above which the nodes delete a range of rows, and not single rows.
	manyItems = 64
)

// listCopy is a worker's record of the stored list in one version of a state.
type listCopy struct {
	// Generation is empty in the field of an import, whose generation the cluster chooses.
	Generation string `json:"generation"`
	// Items contains the items without their quotes and their padding.
	Items []string `json:"items"`
	// IsCut is true if a cut has begun the generation.
	IsCut bool `json:"is_cut"`
}

// addStoredLists adds the operation UseStoredLists to three quarters of the scenarios with a stored class.
func (d randomizer) addStoredLists(p *Plan) {
	if p.storesClass() && p.Seed >= firstSeedWithLists && d.chance(0.75) {
		p.Steps = append(p.Steps, Step{For: p.Length, Operation: UseStoredLists})
	}
}

// drawItems returns new items as JSON, or nil if the class has no stored list yet.
func (w *world) drawItems() (items []string) {
	if !w.usesStoredLists.Load() || !w.observer.latest().view.Has(feature.StoredLists) {
		return nil
	}
	count := 1 + w.randomIndex(4)
	if w.chance(0.1) {
		count += 2 * manyItems
	}
	for range count {
		item := w.uuid()[:8]
		if w.chance(0.5 / float64(count)) {
			item += strings.Repeat(padding, maxRowBytes/2)
		}
		items = append(items, strconv.Quote(item))
	}
	return items
}

// addListChange adds a random change of the stored list to the commit of a call, whose base has the list base.
func (w *world) addListChange(c *limpetv1.Commit, base listCopy) {
	change := &limpetv1.FieldChange{Name: storedListName, Operation: limpetv1.FieldChange_APPEND_ITEMS, Items: w.drawItems()}
	if len(c.GetChanges()) == 0 || len(change.GetItems()) == 0 {
		return
	}
	canCut := len(base.Items) > 1 && !c.GetDestroy() && w.observer.latest().view.Has(feature.ListCuts)
	switch n := w.randomIndex(20); {
	case n < 2:
		change.Operation = limpetv1.FieldChange_REPLACE_ITEMS
	case n < 5 && canCut: // like pop
		change.Operation, change.KeptItems = limpetv1.FieldChange_CUT_ITEMS, int64(len(base.Items)-1)
	case n < 9 && canCut:
		change.Operation, change.KeptItems = limpetv1.FieldChange_CUT_ITEMS, int64(1+w.randomIndex(len(base.Items)-1))
	}
	if change.GetOperation() != limpetv1.FieldChange_APPEND_ITEMS && w.chance(0.3) {
		change.Items = nil
	}
	c.Changes = append(c.Changes, change)
	c.Changes = append(c.Changes, base.after(c).asChange())
}

// addImportedItems gives the commit of an import a stored list, unless items is empty.
func (w *world) addImportedItems(c *limpetv1.Commit, items []string) {
	if len(items) == 0 {
		return
	}
	change := &limpetv1.FieldChange{Name: storedListName, Operation: limpetv1.FieldChange_APPEND_ITEMS, Items: items}
	if w.chance(0.15) {
		change.Operation = limpetv1.FieldChange_REPLACE_ITEMS
	}
	c.Changes = append(c.Changes, change, listCopy{Items: trimItems(items)}.asChange())
}

// after returns the list after a commit, as the libraries compute it.
func (l listCopy) after(c *limpetv1.Commit) listCopy {
	change := listChangeOf(c)
	switch {
	case len(l.Items) == 0, c.GetDestroy(), change.GetOperation() == limpetv1.FieldChange_REPLACE_ITEMS:
		l = listCopy{Generation: c.GetVersion()}
	case change.IsCut():
		l = listCopy{Generation: c.GetVersion(), Items: l.Items[:change.GetKeptItems()], IsCut: true}
	}
	l.Items = slices.Concat(l.Items, trimItems(change.GetItems()))
	return l
}

func (l listCopy) asChange() *limpetv1.FieldChange {
	value, _ := json.Marshal(l) // it has only texts and a flag
	return &limpetv1.FieldChange{Name: listCopyField, Operation: limpetv1.FieldChange_SET, Value: string(value)}
}

func trimItems(items []string) (trimmed []string) {
	for _, item := range items {
		trimmed = append(trimmed, strings.Trim(item, `"`+padding))
	}
	return trimmed
}

// listChangeOf returns the change of the stored list in a commit, or nil.
func listChangeOf(c *limpetv1.Commit) *limpetv1.FieldChange {
	if i := slices.IndexFunc(c.GetChanges(), (*limpetv1.FieldChange).IsOfList); i >= 0 {
		return c.GetChanges()[i]
	}
	return nil
}

// decodeStoredList returns the stored list of a key, and checks its length and its generation against the key's state. It accepts
// the generations for workers, and those for readers, which end with a dot and an era.
func (w *world) decodeStoredList(fields []*limpetv1.StateField, lists []*limpetv1.ListInfo) (l listCopy) {
	for _, f := range fields {
		if f.GetName() == listCopyField {
			_ = json.Unmarshal([]byte(f.GetValue()), &l) // decodeList reports a malformed field
		}
	}
	var info *limpetv1.ListInfo
	if len(lists) > 0 {
		info = lists[0]
	}
	generation, _, _ := strings.Cut(info.GetGeneration(), ".")
	if info.GetLength() != int64(len(l.Items)) {
		w.fail("a stored list has %d items, but the commits of its key have stored %d", info.GetLength(), len(l.Items))
	} else if info != nil && l.Generation != "" && generation != l.Generation {
		w.fail("a stored list has the generation %s, but the commit %s has begun, cleared or cut it last", generation, l.Generation)
	}
	l.Generation = generation
	return l
}

// checkItems checks that a reader has got the items of the list l from the position start up to end.
func (w *world) checkItems(reader string, items []string, l listCopy, start, end int) {
	if got, want := trimItems(items), l.Items[start:end]; !slices.Equal(got, want) {
		w.fail("%s has seen %v from position %d of a stored list, but the completed calls give %v", reader, got, start, want)
	}
	if w.recordValues("", history.ItemsReadBy+reader); l.IsCut {
		w.recordValues("", history.CutItemsReadBy+reader)
	}
}

// readAllItems sets the items of the lists in info, which describes the key k.
func readAllItems(r clusterapi.ValueReader, k *state.StoredKey, info *limpetv1.StoredKeyInfo) (err error) {
	for i, l := range info.GetLists() {
		if l.Items, err = r.ReadItems(k.ID, &k.Lists[i], state.ItemRange{Limit: math.MaxInt, MaxBytes: math.MaxInt}); err != nil {
			return err
		}
	}
	return nil
}

// checkStoredList checks a key with all its items. op is the operation that has read it.
func (w *world) checkStoredList(op string, info *limpetv1.StoredKeyInfo) {
	if l := w.decodeStoredList(info.GetFields(), info.GetLists()); len(info.GetLists()) > 0 {
		w.checkItems(op, info.GetLists()[0].GetItems(), l, 0, len(l.Items))
	}
}

// readSomeItems lets a method read the first item or the end of the stored list in its state. It returns false if the attempt is over.
func (b *execution) readSomeItems(reader string, l listCopy) bool {
	if len(l.Items) == 0 {
		return true
	}
	w := b.world
	start, end := w.randomIndex(len(l.Items)), len(l.Items)
	if w.chance(0.5) { // any list that has replaced l has this item too
		start, end = 0, 1
	}
	answer, err := sendAttemptRequest(b.workerProcess, &limpetv1.LoadItemsRequest{
		TaskRunId: b.key.task, Attempt: b.key.number, Proof: b.assignment.GetJobRunId(),
		List: storedListName, Generation: l.Generation, Start: int64(start), Limit: int32(end - start),
	}, limpetv1.MemberClient.LoadItems, (*class.Service).LoadItems)
	switch code := status.Code(err); {
	case code == codes.PermissionDenied && w.plan.restoresBackup(): // the proof is from before the restore
		return false
	case code == codes.FailedPrecondition, code == codes.InvalidArgument, code == codes.PermissionDenied, code == codes.Unimplemented:
		w.fail("run %s was refused the items of a stored list: %v", b.run, err)
	case err != nil: // the method catches the error
	case answer.GetIsStale():
		w.recordValues("", history.ItemsStale)
		return false
	default:
		w.checkItems(reader, answer.GetItems(), l, start, end)
	}
	return true
}

// commitAt sends the commit of a worker without gRPC through the code of the call CommitCall.
func (b *execution) commitAt(ctx context.Context, p *nodeProcess, output string) error {
	_, err := b.world.classServiceAt(p).CommitCall(withTenant(ctx, b.tenant), &limpetv1.CommitCallRequest{
		TaskRunId: b.key.task, Attempt: b.key.number, Proof: b.assignment.GetJobRunId(), Output: output, Commit: proto.CloneOf(b.commit),
	})
	if code := status.Code(apierror.Status(err)); code == codes.NotFound || code == codes.PermissionDenied && b.world.plan.restoresBackup() {
		return nil // the run is gone, or the proof is from before the restore
	}
	return err
}

// recordCut records which kind of cut a completed call has made. The parameter before is the key before the call, or nil.
func (d *entryDiff) recordCut(before *state.StoredKey, change *limpetv1.FieldChange) {
	list := before.List(storedListName)
	if !change.IsCut() || list == nil {
		return
	}
	record := func(kind string, isTrue bool) {
		if isTrue {
			d.stored = append(d.stored, history.Event{Kind: history.ValuesHandled, Key: before.ID.Name(), Cause: kind})
		}
	}
	record(history.CutInRow, len(change.GetCut().GetItems()) > 0)
	record(history.CutBetweenRows, len(change.GetCut().GetItems()) == 0)
	record(history.CutAcrossRows, list.Bytes-change.GetCut().GetBytes() > maxRowBytes)
	record(history.CutOfMany, list.Length-change.GetKeptItems() > manyItems)
	record(history.CutWithAppend, len(change.GetItems()) > 0)
	record(history.CutWithoutAppend, len(change.GetItems()) == 0)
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
