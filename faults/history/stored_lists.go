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

// EditedRemoved returns how many items the class in Go cuts from its third list, "edited", before it appends its nth value. It then
// appends the value and its negative, so some cuts end within the items of a commit. The first value has n = 1.
func EditedRemoved(n int) int {
	switch {
	case n%7 == 0:
		return 6
	case n%3 == 0:
		return 1
	}
	return 0
}

// ItemEvidence contains the reads of the stored lists that a method has made after its own append.
type ItemEvidence struct {
	// Length and Items come from the list "items".
	Length int   `json:"length"`
	Items  []int `json:"items"`
	// Last is the end of the list "recent", and Recent is this whole list.
	Last   []int `json:"last"`
	Recent []int `json:"recent"`
	// Edited is nil if the class has no list "edited".
	Edited *EditedList `json:"edited,omitempty"`
}

// ItemPage describes a node's answer to a read of the list "items".
type ItemPage struct {
	// Length is the length of the whole list.
	Length     int    `json:"length"`
	Generation string `json:"generation,omitempty"`
}

// EditedList is a read of the whole list "edited".
type EditedList struct {
	Items []int `json:"items"`
	// Popped is the item that the method has removed with Pop, or 0. Only a read at a node has a Generation.
	Popped     int    `json:"popped,omitempty"`
	Generation string `json:"generation,omitempty"`
}
