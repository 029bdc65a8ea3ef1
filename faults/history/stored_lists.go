package history

// A stored class appends each value to its state, and also to two stored lists. The list "items" only grows. The list "recent"
// starts again with the latest RecentKept values whenever the number of all values reaches a multiple of RecentPeriod.
const (
	RecentPeriod = 8
	RecentKept   = 4
)

// LastCount is the maximum length of [ItemEvidence.Last]. It is less than [RecentKept], so some reads begin in the middle of the
// items of one commit.
const LastCount = 3

// ItemEvidence contains the reads of the stored lists that a method has made after its own append.
type ItemEvidence struct {
	// Length and Items come from the list "items".
	Length int   `json:"length"`
	Items  []int `json:"items"`
	// Last is the end of the list "recent", and Recent is this whole list.
	Last   []int `json:"last"`
	Recent []int `json:"recent"`
}

// ItemPage describes a node's answer to a read of the list "items".
type ItemPage struct {
	// Length is the length of the whole list.
	Length     int    `json:"length"`
	Generation string `json:"generation,omitempty"`
}
