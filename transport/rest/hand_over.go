package rest

import (
	"net/http"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file contains the calls of workers that keep the state of their sticky keys in memory.

type fencedKeyList struct {
	Keys []fencedKeyItem `json:"keys"`
}

type fencedKeyItem struct {
	Space string `json:"space"`
	Key   string `json:"key"`
	Fence string `json:"fence"` // a string, as in the metadata of tasks
}

// handOver drains the worker that makes the call, so that it saves its sticky keys. Repeated calls report the progress.
func (s *server) handOver(r *http.Request, tenant state.TenantID) (any, error) {
	var in struct {
		Deadline string `json:"deadline"`
	}
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	deadline, err := parseDrainDeadline(in.Deadline)
	if err != nil {
		return nil, err
	}
	process, err := workerProcess(r, tenant)
	if err != nil {
		return nil, err
	}
	mode, progress, err := s.calls.HandOver(r.Context(), process, deadline, "the worker is stopping", maxBlockers)
	if err != nil {
		return nil, err
	}
	return describeDrain(process.ID, mode, progress), nil
}

// findStaleKeys returns the keys of the request that the calling worker no longer has.
func (s *server) findStaleKeys(r *http.Request, tenant state.TenantID) (any, error) {
	var in fencedKeyList
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	keys := make([]*limpetv1.FencedKey, len(in.Keys))
	for i, k := range in.Keys {
		fence, err := strconv.ParseInt(k.Fence, 10, 64)
		if err != nil {
			return nil, call.InvalidFence(i, k.Fence)
		}
		keys[i] = &limpetv1.FencedKey{Space: k.Space, Key: k.Key, Fence: fence}
	}
	process, err := workerProcess(r, tenant)
	if err != nil {
		return nil, err
	}
	stale, err := s.calls.FindStaleKeys(r.Context(), process, keys)
	if err != nil {
		return nil, err
	}
	out := fencedKeyList{Keys: []fencedKeyItem{}}
	for _, k := range stale {
		out.Keys = append(out.Keys, fencedKeyItem{Space: k.GetSpace(), Key: k.GetKey(), Fence: strconv.FormatInt(k.GetFence(), 10)})
	}
	return out, nil
}

// workerProcess returns the worker in the path of a request, and the process that has sent the request.
func workerProcess(r *http.Request, tenant state.TenantID) (call.WorkerProcess, error) {
	id, err := input.ID("worker", r.PathValue("worker"))
	caller := request.CallerWithIncarnation(r.Context(), r.Header.Get(limpetv1.HeaderIncarnation))
	return call.WorkerProcess{Tenant: tenant, ID: state.WorkerID(id), Field: "worker", Caller: caller}, err
}
