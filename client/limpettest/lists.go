package limpettest

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file has the stored lists of the fake cluster. The worker checks their limits.

const listPageBytes = 1 << 20

// storedLists contains the lists of a key that have items, by name.
type storedLists map[string]storedList

type storedList struct {
	generation string
	items      []string
}

// apply makes a change of the commit with this version.
func (l storedLists) apply(change *limpetv1.FieldChange, version string) {
	if change.GetOperation() == limpetv1.FieldChange_REPLACE_ITEMS {
		delete(l, change.GetName())
	}
	if change.GetOperation() == limpetv1.FieldChange_CUT_ITEMS {
		// The commit can still be refused, so new items must not overwrite the cut ones.
		l[change.GetName()] = storedList{version, slices.Clip(l[change.GetName()].items[:change.GetKeptItems()])}
	}
	if old := l[change.GetName()]; len(change.GetItems()) > 0 {
		l[change.GetName()] = storedList{cmp.Or(old.generation, version), append(old.items, change.GetItems()...)}
	}
}

func (l storedLists) infos() (infos []*limpetv1.ListInfo) {
	for _, name := range slices.Sorted(maps.Keys(l)) {
		infos = append(infos, &limpetv1.ListInfo{Name: name, Generation: l[name].generation, Length: int64(len(l[name].items))})
	}
	return infos
}

// page returns up to limit items from the position start on. Like a node, it ends a page of large items early.
func (l storedList) page(start int64, limit int32) (items []string) {
	for i, bytes := int(start), 0; i < len(l.items) && len(items) < int(limit) && bytes < listPageBytes; i++ {
		items, bytes = append(items, l.items[i]), bytes+len(l.items[i])
	}
	return items
}

func (s memberService) LoadItems(_ context.Context, request *limpetv1.LoadItemsRequest) (res *limpetv1.LoadItemsResponse, err error) {
	res = &limpetv1.LoadItemsResponse{}
	s.update(func() {
		r := s.runs[request.GetTaskRunId()]
		switch list := s.storedKey(r.key).lists[request.GetList()]; {
		case !r.isExecuting(request.GetAttempt()):
			res.IsStale = true
		case list.generation == request.GetGeneration() && int(request.GetStart())+int(request.GetLimit()) <= len(list.items):
			res.Items = list.page(request.GetStart(), request.GetLimit())
		case r.freesKey:
			err = status.Errorf(codes.FailedPrecondition, "limpettest: the list %q doesn't have the items that this instance knows", request.GetList())
		default:
			res.IsStale = true
			s.reassign(r)
		}
	})
	return res, err
}

func (s memberService) ReadList(_ context.Context, request *limpetv1.ReadListRequest) (res *limpetv1.ReadListResponse, _ error) {
	s.update(func() {
		list := s.storedKey(keyName{request.GetSpace(), request.GetKey()}).lists[request.GetList()]
		res = &limpetv1.ReadListResponse{
			Items: list.page(request.GetStart(), request.GetLimit()), Start: request.GetStart(), Length: int64(len(list.items)), Generation: list.generation,
		}
	})
	return res, nil
}
