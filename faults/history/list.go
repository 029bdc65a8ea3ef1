package history

import "time"

// ListCall is a call that appends to the list of one key or reads it, as a client saw it. A request that makes a method
// call another method has a ListCall for each of the two.
type ListCall struct {
	Class  string `json:"class"`
	Key    string `json:"key"`
	Method string `json:"method"`
	// Value is the number that the call appends, or 0 for a read. No other call of the key appends the same number.
	Value int `json:"value,omitempty"`
	// Parent is the value of the call that starts this call on the same key, or 0.
	Parent int `json:"parent,omitempty"`
	// MayOvertake is true if a draining worker may have waited for the call, so that it could start before older calls.
	MayOvertake bool `json:"may_overtake,omitempty"`
	// Began is the earliest time at which the cluster can have received the call. Accepted is the time at which the
	// client knew that the cluster had received it, or 0. Ended is the time at which the client stopped waiting.
	Began    time.Duration `json:"began"`
	Accepted time.Duration `json:"accepted,omitempty"`
	Ended    time.Duration `json:"ended"`
	// If OK is true, the call has completed, and List is the whole list after it. Otherwise, the call has failed or got
	// no answer, so it may take effect at any later time or never.
	OK    bool   `json:"ok"`
	List  []int  `json:"list,omitempty"`
	Run   string `json:"run,omitempty"`
	Error string `json:"error,omitempty"`
	// The next fields are for stored classes. MustNotAppear is true if the call, or the call that has set its timer, has failed
	// or was cancelled. MustAppear is true for the call of a timer that a completed call has set.
	MustNotAppear bool `json:"must_not_appear,omitempty"`
	MustAppear    bool `json:"must_appear,omitempty"`
	// Pages is set if the client has read List from a stored list at a node, without a method.
	Pages []ItemPage `json:"pages,omitempty"`
	// EditedAtNode is the list "edited", which the client has read at the same node before the pages. It can be nil.
	EditedAtNode *EditedList `json:"edited_at_node,omitempty"`

	InstanceEvidence
}

// InstanceEvidence is the part of a stored class's result that describes the instance.
type InstanceEvidence struct {
	// Process identifies the worker process, and Fence is the fence of the instance.
	Process string `json:"process,omitempty"`
	Fence   int64  `json:"fence,omitempty"`
	// Stored is nil if the nodes have no stored lists.
	Stored *ItemEvidence `json:"stored,omitempty"`
	// The next fields are for shared calls. Phases contains the phase of the instance at the beginning and at the end of the
	// method. Running is the value of the ordinary method that was running when the call had read the list, or 0.
	Phases  []string `json:"phases,omitempty"`
	Running int      `json:"running,omitempty"`
}

// PhaseOpen is the phase of an instance from the end of its hook load until the beginning of its hook close.
const PhaseOpen = "open"

// ByKey groups calls by their class and key, in the order of each key's first call.
func ByKey(calls []ListCall) (groups [][]ListCall) {
	index := map[[2]string]int{}
	for _, c := range calls {
		key := [2]string{c.Class, c.Key}
		if _, exists := index[key]; !exists {
			index[key] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[key]] = append(groups[index[key]], c)
	}
	return groups
}
