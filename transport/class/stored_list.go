package class

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// This file checks the changes of stored lists, and reads their items. fsm/class_list.go has the rules.

const (
	// maxItemPageBytes limits the items in an answer that has more than one.
	maxItemPageBytes = 1 << 20
	// maxListedItemBytes limits the items of one key in a page of keys.
	maxListedItemBytes = 256 << 10
	// maxUploadBytes is far above any quota, and far below an overflow.
	maxUploadBytes = 1 << 50
	// impossibleVersion doesn't match versionPattern, so a commit that is based on it starts its call again.
	impossibleVersion = "-"
)

// LoadItems returns items of a list for an attempt that has the list's key. So a worker's token can't read other keys.
func (s *Service) LoadItems(ctx context.Context, r *limpetv1.LoadItemsRequest) (*limpetv1.LoadItemsResponse, error) {
	tenant, attempt, err := parseAttempt(ctx, r)
	err = cmp.Or(err, checkListName(r.GetList()), input.Text("generation", r.GetGeneration(), limpetv1.MaxStoredNameBytes),
		input.NotNegative("start", r.GetStart()), input.Range("limit", r.GetLimit(), 1, limpetv1.MaxPageItems))
	if err != nil {
		return nil, err
	}
	values, err := readCurrentValues(ctx, s.Cluster)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	era, err := s.Reporter.EraOf(ctx, tenant, attempt)
	if err != nil {
		return nil, err
	}
	t, isCurrent := findCurrentAttempt(values.View, tenant, attempt, era)
	if !isCurrent {
		return &limpetv1.LoadItemsResponse{IsStale: true}, nil
	}
	run := values.View.MustRun(t.Run)
	if !t.Commits && !run.FreesKey() {
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "task_run_id", Got: string(t.ID), Want: "must be a call of a stored class"}
	}
	k, _ := values.View.StoredKey(run.Sticky.ID)
	switch l := k.List(r.GetList()); {
	case l != nil && l.Generation == r.GetGeneration() && r.GetStart() <= l.Length-int64(r.GetLimit()):
		items, err := readPage(values, k.ID, l, r.GetStart(), int(r.GetLimit()))
		return &limpetv1.LoadItemsResponse{Items: items}, err
	case !t.Commits:
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "list", Got: r.GetList(), Want: "was deleted or replaced, or the instance's last commit was refused"}
	}
	attempt.Kind, attempt.Commit = compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, &limpetv1.Commit{BaseVersion: impossibleVersion}
	return &limpetv1.LoadItemsResponse{IsStale: true}, s.Reporter.Propose(ctx, tenant, attempt)
}

// ReadList returns a page of a stored list.
func (s *Service) ReadList(ctx context.Context, r *limpetv1.ReadListRequest) (*limpetv1.ReadListResponse, error) {
	return ReadList(ctx, s.Cluster, r)
}

// ReadList returns a page of a stored list of the caller's tenant. It includes all commits from before the call.
func ReadList(ctx context.Context, d *call.Cluster, r *limpetv1.ReadListRequest) (*limpetv1.ReadListResponse, error) {
	t, err := call.Tenant(ctx)
	err = cmp.Or(err, CheckStoredKey(r.GetSpace(), r.GetKey()), checkListName(r.GetList()),
		input.NotNegative("start", r.GetStart()), input.Range("limit", r.GetLimit(), 0, limpetv1.MaxPageItems))
	if err != nil {
		return nil, err
	}
	if r.GetLast() && r.GetStart() != 0 {
		return nil, input.Invalid("start", fmt.Sprint(r.GetStart()), "can't be combined with last", "")
	}
	values, err := readCurrentValues(ctx, d)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	k, err := values.Keys().Get(state.NewKeyID(t, StoredClassName(values.View, t, r.GetSpace()), r.GetKey()))
	l, out := k.List(r.GetList()), &limpetv1.ReadListResponse{Start: r.GetStart()}
	if l == nil {
		return out, err
	}
	limit := cmp.Or(r.GetLimit(), limpetv1.DefaultPageItems)
	if out.Length, out.Generation = l.Length, values.View.GenerationForReaders(l); r.GetLast() {
		out.Start = max(0, l.Length-int64(limit))
	}
	out.Items, err = readPage(values, k.ID, l, out.GetStart(), int(limit))
	if isCut := out.GetStart()+int64(len(out.GetItems())) < l.Length; err == nil && isCut && r.GetLast() {
		out.Items, err = readFullPageFromEnd(values, k.ID, l)
		out.Start = l.Length - int64(len(out.GetItems()))
	}
	return out, err
}

// readPage returns up to limit items from the position start on. It has the first of them, however large that is.
func readPage(values call.Values, id state.KeyID, l *state.StoredList, start int64, limit int) ([]string, error) {
	items, err := values.ReadItems(id, l, start, limit, maxItemPageBytes)
	if err == nil && len(items) == 0 {
		return values.ReadItems(id, l, start, 1, limpetv1.MaxCallItemBytes)
	}
	return items, err
}

// readFullPageFromEnd returns the last item of a list, and as many items before it as fit into maxItemPageBytes.
func readFullPageFromEnd(values call.Values, id state.KeyID, l *state.StoredList) (items []string, _ error) {
	for at, room := l.Length-1, maxItemPageBytes; at >= 0; at-- {
		one, err := values.ReadItems(id, l, at, 1, limpetv1.MaxCallItemBytes)
		if err != nil {
			return nil, err
		}
		if len(items) > 0 && len(one[0]) > room {
			break
		}
		items, room = append(items, strings.Clone(one[0])), room-len(one[0]) // the item would keep a copy of its whole row
	}
	slices.Reverse(items)
	return items, nil
}

// planCuts adds the size and the checksum of the kept rows to each cut in the commit of a task run. If the commit is
// outdated, it adds nothing, and the state machine ignores the commit or starts the call again. An [input.Error] means that a
// cut doesn't fit its list.
func (s *Service) planCuts(ctx context.Context, tenant state.TenantID, task state.TaskRunID, c *limpetv1.Commit) error {
	if !slices.ContainsFunc(c.GetChanges(), (*limpetv1.FieldChange).IsCut) {
		return nil
	}
	values, err := readCurrentValues(ctx, s.Cluster)
	if err != nil {
		return err
	}
	defer values.Close()
	t, ok := values.View.TaskRun(task)
	if !ok || t.Tenant != tenant || !t.Commits || !t.Status.Held() {
		return nil
	}
	id := values.View.MustRun(t.Run).Sticky.ID
	if values.View.StoredVersion(id) != c.GetBaseVersion() {
		return nil
	}
	k, _ := values.View.StoredKey(id)
	for _, change := range c.GetChanges() {
		if !change.IsCut() {
			continue
		}
		l, kept := k.List(change.GetName()), change.GetKeptItems()
		if l == nil || kept >= l.Length || c.GetDestroy() {
			return input.Invalid("lists."+change.GetName()+".kept_items", fmt.Sprint(kept), "must be less than the length of the stored list", "")
		}
		if change.Cut, err = values.PlanCut(k.ID, l, kept); err != nil {
			return err
		}
	}
	return nil
}

// addFirstItems adds the beginnings of the lists to the description of the key k.
func addFirstItems(values call.Values, k *state.StoredKey, info *limpetv1.StoredKeyInfo) (err error) {
	for i, l := range info.GetLists() {
		if l.Items, err = values.ReadItems(k.ID, &k.Lists[i], 0, limpetv1.MaxPageItems, maxListedItemBytes/len(k.Lists)); err != nil {
			return err
		}
	}
	return nil
}

// describeLists converts the lists of a key, without their items.
func describeLists(k *state.StoredKey, generationOf func(*state.StoredList) string) (out []*limpetv1.ListInfo) {
	for i := range k.Lists {
		l := &k.Lists[i]
		out = append(out, &limpetv1.ListInfo{Name: l.Name, Generation: generationOf(l), Length: l.Length, Bytes: l.Bytes})
	}
	return out
}

// CheckItems returns an error unless a list can have the name, and each of the items. start is the position of the first one.
func CheckItems(name string, start int64, items []string) error {
	for i, item := range items {
		if checkItem("", item) != nil { // formatting the field takes longer than checking a short item
			return checkItem(fmt.Sprintf("lists.%s[%d]", input.Shorten(name), start+int64(i)), item)
		}
	}
	return checkListName(name)
}

func checkItem(field, item string) error {
	if len(item) > limpetv1.MaxCallItemBytes {
		return input.Invalid(field, fmt.Sprint(len(item), " bytes"), fmt.Sprintf("exceeds the limit for an item, which is %d bytes", limpetv1.MaxCallItemBytes), "")
	}
	if _, err := input.CompactJSON(field, item); err != nil {
		return err
	}
	return checkSurrogates(field, item)
}

// surrogatePattern matches an escaped backslash, a surrogate pair, or half of a pair.
var surrogatePattern = regexp.MustCompile(`\\(?i:\\|ud[89ab]..\\ud[c-f]..|ud[89a-f]..)`)

// checkSurrogates returns an error if an item has half of a surrogate pair. Python couldn't read it, and no method can repair an item.
func checkSurrogates(field, item string) error {
	if !strings.Contains(item, `\u`) { // much faster than the pattern
		return nil
	}
	for _, escape := range surrogatePattern.FindAllString(item, -1) {
		if len(escape) == len(`\ud83d`) {
			return input.Invalid(field, escape, "must be valid Unicode, but this is half of a character", "")
		}
	}
	return nil
}

// CheckListPart is like [CheckImportedKey] for a part of an upload.
func CheckListPart(p *limpetv1.ListPart) error {
	err := cmp.Or(
		CheckStoredKey(p.GetSpace(), p.GetKey()), checkUploadPart("part.", p.GetPart()), checkItemBytes(p.GetChanges()),
		input.Range("remaining_bytes", p.GetRemainingBytes(), 0, maxUploadBytes), checkCount("lists", len(p.GetChanges()), "lists", limpetv1.MaxKeyLists),
	)
	if err != nil {
		return err
	}
	for _, c := range p.GetChanges() {
		if c.GetOperation() != limpetv1.FieldChange_APPEND_ITEMS {
			return input.Invalid("changes.operation", c.GetOperation().String(), "must be APPEND_ITEMS", "")
		}
	}
	return checkContents(&limpetv1.Commit{Changes: p.GetChanges()})
}

func checkUploadPart(path string, p *limpetv1.UploadPart) error {
	_, err := input.ID(path+"id", p.GetId())
	return cmp.Or(err, input.Range(path+"number", p.GetNumber(), 1, maxUploadBytes))
}

func checkListName(name string) error { return nameSet{}.add("list", name) }

// checkItemBytes returns an error if the items of one commit or part are too large together.
func checkItemBytes(changes []*limpetv1.FieldChange) error {
	if size := limpetv1.ItemBytes(changes); size > limpetv1.MaxCallItemBytes {
		return input.Invalid("lists", fmt.Sprint(size, " bytes"), fmt.Sprintf("exceeds the limit of %d bytes for the items of one call", limpetv1.MaxCallItemBytes), "")
	}
	return nil
}

// checkListChange removes the white space from the items. The rows of lists depend on that.
func checkListChange(c *limpetv1.FieldChange) (err error) {
	field := "lists." + c.GetName()
	switch {
	case c.GetValue() != "":
		return input.Invalid(field, c.GetValue(), "must have items instead of a value", "")
	case c.GetCut() != nil:
		return input.Invalid(field+".cut", "", "must be unset, because the node sets it", "")
	case c.IsCut() != (c.GetKeptItems() != 0) || c.GetKeptItems() < 0:
		return input.Invalid(field+".kept_items", fmt.Sprint(c.GetKeptItems()), "must be 1 or more for CUT_ITEMS, and 0 for other operations", "")
	}
	for i, item := range c.GetItems() {
		if c.Items[i], err = compactJSON(field, item); err != nil {
			return err
		}
		if c.GetItems()[i] == "" {
			return input.Invalid(field, item, "must have a JSON value in each item", "")
		}
		if err := checkSurrogates(field, item); err != nil {
			return err
		}
	}
	return nil
}
