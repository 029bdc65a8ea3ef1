package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Busy keys stay on their workers, so they are hardly ever parked. This file adds keys that are called rarely, and counts in the
// nodes' journals how often keys were parked and loaded. The counts only show that the cases occurred; check.Lists judges the calls.

const (
	parkAfterFlag = "--lab-park-after"
	parkAfter     = time.Second
	// The leader parks a key between one and two times parkAfter after its call. So with pauses of up to maxRarePause, calls
	// arrive before, while and after their key is parked.
	maxRarePause = 4 * parkAfter
	// parkedTimerDelay is so long that the key is parked first. A key that is due within two times parkAfter stays in memory.
	parkedTimerDelay = 5 * parkAfter
)

// findParkingProgram returns the program whose nodes should park keys soon: the tested program for a stored class, or the newer
// program of an upgrade. It returns "" in other scenarios.
func (l *Lab) findParkingProgram() string {
	if l.cfg.Class == storedKind {
		return l.cfg.Bin
	}
	return l.cfg.Newer
}

func (l *Lab) parksSoon() bool { return l.parkingProgram != "" }

// callRarely calls the keys of the client with this number until isWanted ends. Each call releases its key.
func (c *listClient) callRarely(ctx, isWanted context.Context, number int) {
	c.releasesKey = true
	for calls := 0; isWanted.Err() == nil; calls++ {
		key, pause := fmt.Sprintf("rare-%d-%d", number, calls/callsPerKey), time.Duration(c.rand.Int64N(int64(maxRarePause)))
		c.readItemsAtRandomNode(ctx, key) // the key is often parked now
		switch c.rand.IntN(6) {
		case 0:
			c.read(ctx, key)
		case 1:
			c.call(ctx, key, methodPeek, listArgument{})
		case 2:
			c.append(ctx, key)
		default:
			c.remind(ctx, key, parkedTimerDelay)
			pause += parkedTimerDelay - parkAfter // the timer usually comes before the next call
		}
		_ = sleep(isWanted, pause)
	}
}

// ParkingCounts contains the numbers of times that keys of a class were parked and loaded.
type ParkingCounts struct {
	Parked         int `json:"parked"`
	LoadedForCall  int `json:"loaded_for_call"`
	LoadedForTimer int `json:"loaded_for_timer"`
	// OutdatedReads counts the imports and deletions that a node had to repeat, because its read of the disk was outdated.
	OutdatedReads int `json:"-"`
}

// String returns the counts as a part of a sentence.
func (c *ParkingCounts) String() string {
	return fmt.Sprintf("%d times parked, %d loads for calls, %d for timers", c.Parked, c.LoadedForCall, c.LoadedForTimer)
}

// ParkingResult contains the counts until the clients stop, and their part from the time of the random faults.
type ParkingResult struct {
	Total    ParkingCounts `json:"total"`
	InFaults ParkingCounts `json:"in_faults"`
}

type parkingByClass map[string]*ParkingResult

// of returns the result of a class, which it adds if necessary.
func (p parkingByClass) of(class string) *ParkingResult {
	if p[class] == nil {
		p[class] = &ParkingResult{}
	}
	return p[class]
}

// awaitParking sets r.parking, and returns an error unless each case has occurred. After a short run, it must wait for the clients.
func (r *classRun) awaitParking(ctx context.Context) error {
	if !r.lab.parksSoon() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, answerPatience)
	defer cancel()
	for {
		if err := r.countParking(); err != nil {
			return err
		}
		var missing error
		for _, class := range r.languages {
			if c := &r.parking.of(class).Total; min(c.Parked, c.LoadedForCall, c.LoadedForTimer) == 0 {
				missing = errors.Join(missing, fmt.Errorf("%s: %v; want each at least once", class, c))
			}
		}
		if r.parking.of(racedClass).Total.OutdatedReads == 0 {
			missing = errors.Join(missing, errors.New("no import or deletion was refused for an outdated read"))
		}
		if missing == nil || sleep(ctx, maxRarePause) != nil {
			return missing
		}
	}
}

// countParking applies the journals to a new state machine, and sets r.parking. Metrics would be lost with each killed node.
func (r *classRun) countParking() error {
	r.parking = parkingByClass{}
	log, _, err := readJournals(r.lab.journalDir())
	if err != nil {
		return err
	}
	m := fsm.NewMachine()
	for _, record := range log {
		entry, err := fsm.DecodeEntry(record.data)
		if err != nil {
			return fmt.Errorf("entry %d of the journal: %w", record.index, err)
		}
		m.Begin(entry.Stamp)
		for _, c := range entry.Commands {
			applyAndCount(m, c, func(id state.KeyID, more ParkingCounts) {
				result := r.parking.of(id.Space())
				if result.Total.add(more); record.at.After(r.faultsBegan) && record.at.Before(r.faultsEnded) {
					result.InFaults.add(more)
				}
			})
		}
	}
	return nil
}

func (c *ParkingCounts) add(more ParkingCounts) {
	c.Parked += more.Parked
	c.LoadedForCall += more.LoadedForCall
	c.LoadedForTimer += more.LoadedForTimer
	c.OutdatedReads += more.OutdatedReads
}

// applyAndCount applies a command, and calls count for each key that it has parked, loaded or refused.
func applyAndCount(m *fsm.Machine, c fsm.Command, count func(state.KeyID, ParkingCounts)) {
	ids := slices.Concat(c.GetParkKeys().GetIds(), fsm.LoadOf(c).GetIds())
	var before state.View
	if len(ids) > 0 {
		before = m.View()
	}
	if no := m.ApplyCommands([]fsm.Command{c}).Results[0].Refusal; no != nil && no.Why.Code == cause.HeadsOld {
		for _, id := range fsm.KeysToRead(c) {
			count(id, ParkingCounts{OutdatedReads: 1})
		}
	}
	for _, text := range ids {
		id := state.KeyID(text)
		_, wasResident := before.StoredKey(id)
		switch _, isResident := m.Peek().StoredKey(id); {
		case wasResident == isResident:
		case wasResident:
			count(id, ParkingCounts{Parked: 1})
		case before.IsAwaited(id):
			count(id, ParkingCounts{LoadedForCall: 1})
		case m.Peek().KeyHasRuns(id):
			count(id, ParkingCounts{LoadedForTimer: 1})
		}
	}
}
