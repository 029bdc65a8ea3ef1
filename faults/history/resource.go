package history

import (
	"fmt"
	"strings"
)

// Events about classes that declare a resource. All classes of a history declare the same one. Amounts are thousandths of a unit,
// and come from the simulated programs, never from the replicated state.
const (
	// ResourceDeclared records that the process Incarnation of Worker has the total Amount, and room for Slots keys of each
	// class, or 0 for no limit. Class.NeverEvicts is true if any of its classes never evicts. Detail is a defect such as LoadsFail,
	// which lasts until FaultsEnded, or empty.
	ResourceDeclared Kind = "worker.resource-declared"
	// ClaimGranted records that the process Incarnation may load Key with Fence and Amount.
	ClaimGranted Kind = "worker.claim-granted"
	// LoadBegan records that the process Incarnation begins to load Key with Fence. The instance holds Amount from now on, until
	// InstanceClosed records the end of its hook close or of its failed load.
	LoadBegan      Kind = "worker.load-began"
	InstanceClosed Kind = "worker.instance-closed"

	// KeyPlaced records that Key has got the new binding on Worker. Candidates contains the other workers that had room and a slot.
	// Folder is set if the key has one.
	KeyPlaced Kind = "state.key-placed"
	// RoomReserved records that Key has reserved Amount on Worker. Room describes the worker after the command, without Key.
	// Candidates contains the workers that had room and a slot for Key without an eviction.
	RoomReserved Kind = "state.room-reserved"
	// AmountGranted records that Key has got Amount on Worker. Room is as in RoomReserved, but without the reservations that are
	// newer than the reservation of Key.
	AmountGranted Kind = "state.amount-granted"

	// TurnsLimited records that all calls and loads are short, so that no turn of a key on a worker lasts longer than Limit.
	// Busy keys keep their room until another key has waited for Due.
	TurnsLimited Kind = "lab.turns-limited"
	// CallsRepeated records that a client calls Key again whenever its call has ended, until the time Due. One of these calls
	// must complete in each period of the length Limit.
	CallsRepeated Kind = "lab.calls-repeated"
)

// Defects of a worker.
const (
	LoadsFail  = "loads fail"
	LoadsHang  = "loads hang"
	ClosesHang = "closes hang"
)

// Values of Mode in the events Ended and KeyUnbound.
const (
	// RefusedClaim means that the worker lacked the amount that it has claimed for the key, or space for its folder. In the second
	// case, the end of an attempt has a Folder.
	RefusedClaim = "refused claim"
	// FailedLoad means that the worker has reported a failed load for the attempt. Detail of the Ended event is then StaysAfterFailedLoad
	// if an identity or a folder binds the key, if the call stays because a deploy has replaced its workflow, or if the key has
	// neither an amount nor another worker.
	FailedLoad           = "failed load"
	StaysAfterFailedLoad = "stays"
	// AfterFailedLoad means that the attempt has ended for another reason, after a load under the same binding had failed.
	AfterFailedLoad = "after a failed load"
)

// Room describes how the resource of one worker is used.
type Room struct {
	Total int64 `json:"total,omitempty"`
	// MaxKeys limits the keys of each class. It is 0 for no limit.
	MaxKeys int      `json:"max_keys,omitempty"`
	Holders []Holder `json:"holders,omitempty"`
}

// Holder is a key that holds or has reserved an amount.
type Holder struct {
	Key    string `json:"key"`
	Amount int64  `json:"amount"`
	// IsLeaving is true for all closing keys, and IsEvicted only if the event's command has closed the key. IsFinishing
	// is true if a closing key still waits for a call or a slow close, which can take any time.
	IsLeaving   bool `json:"is_leaving,omitempty"`
	IsEvicted   bool `json:"is_evicted,omitempty"`
	IsFinishing bool `json:"is_finishing,omitempty"`
	IsReserved  bool `json:"is_reserved,omitempty"`
	NeverEvicts bool `json:"never_evicts,omitempty"`
}

// Fits reports whether a key with an amount fits beside the holders for which stays returns true.
func (r Room) Fits(key string, amount int64, stays func(Holder) bool) bool {
	class, _, _ := strings.Cut(key, "/")
	keysOfClass := 1
	for _, x := range r.Holders {
		if !stays(x) {
			continue
		}
		if amount += x.Amount; strings.HasPrefix(x.Key, class+"/") {
			keysOfClass++
		}
	}
	return amount <= r.Total && (r.MaxKeys == 0 || keysOfClass <= r.MaxKeys)
}

// String returns the limits and the holders.
func (r Room) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "total %d, max_keys %d", r.Total, r.MaxKeys)
	for _, x := range r.Holders {
		fmt.Fprintf(&text, "; %s has %d", x.Key, x.Amount)
		switch {
		case x.IsEvicted:
			text.WriteString(" and is evicted")
		case x.IsLeaving:
			text.WriteString(" and is leaving")
		case x.IsReserved:
			text.WriteString(" reserved")
		}
	}
	return text.String()
}
