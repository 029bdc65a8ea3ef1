package limitstate

// Counts contains the numbers of runs and task runs that use or wait for one key of a limit, by the [Stage] of their
// claims. A claim is the request of a run or task run for places.
type Counts struct {
	// Holding is the number of runs and task runs that have a place.
	Holding int
	// Admitted is the number of runs and task runs that may take a place, but have not taken it yet. AdmittedPinned
	// counts the same for pinned runs, which Admitted excludes.
	Admitted, AdmittedPinned int
	// Waiting is the number of runs and task runs that wait for this key. If they wait for several keys, they are
	// counted only at the first one.
	Waiting int
	// Units is the number of units of a rate limit that the admitted task runs need.
	Units int64
}

// A limit lets a few more runs look for a worker than it has free places. The runs that get a worker first take the
// places. Otherwise, a task run without a suitable worker would block all task runs behind it. The number is higher for
// pinned runs, because their worker is often busy.
const (
	extraAdmittedClaims       = 1
	extraAdmittedPinnedClaims = 8
)

// HasPlace reports whether a concurrency limit has enough free places to let another run look for a worker. c is the
// request of this run, and size is the number of places, including those in use.
func (n *Counts) HasPlace(c *Claim, size int) bool {
	free := size - n.Holding
	if c.Worker != "" {
		return free > 0 && n.AdmittedPinned < free+extraAdmittedPinnedClaims
	}
	return free > 0 && n.Admitted < free+extraAdmittedClaims
}

// maxAdmittedForUnits limits how many task runs a rate limit lets look for a worker at the same time. A large rate
// limit could otherwise admit too many for one log entry.
const maxAdmittedForUnits = 32

// HasUnits reports whether a rate limit has enough units to let another task run look for a worker. c is the request of
// this task run, units is the number of units that it needs, and left is the number of available units.
func (n *Counts) HasUnits(c *Claim, units, left int64) bool {
	switch {
	case units > left || n.Admitted+n.AdmittedPinned >= maxAdmittedForUnits:
		return false
	case n.Units+units <= left:
		return true
	case c.Worker != "":
		return n.AdmittedPinned < extraAdmittedPinnedClaims
	}
	return n.Admitted <= extraAdmittedClaims
}
