package lab

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// A stored class also appends its values to stored lists, and each method returns their items; see [history.ItemEvidence]. This
// file reads one of these lists at the nodes, without a worker. The judges treat such a read like a call of methodRead.

const (
	itemsList, editedList = "items", "edited"
	// maxItemsPerPage is so small that most reads need several pages.
	maxItemsPerPage = 40
	// aimedNodeOutage is so long that the other nodes complete calls meanwhile.
	aimedNodeOutage = 3 * time.Second
)

// aimNodeFaults kills the leader while the class in Go cuts its lists, and then replaces a node with an empty one. The final reads
// also go to this node.
func (r *classRun) aimNodeFaults(ctx context.Context) {
	l, chance := r.lab, r.clients.newClient(goClassName, 0).rand
	if !r.clients.cutsLists(goClassName) || r.isShort() {
		return
	}
	for _, f := range []faultKind{{name: leaderKill, begin: l.killNode(true)}, {name: diskForgotten, begin: l.forgetRandomDisk}} {
		end := l.inject(ctx, f.name, func() (string, func(), error) { return f.begin(ctx, chance) })
		_ = sleep(ctx, aimedNodeOutage)
		end()
	}
}

func (g *listClients) cutsLists(class string) bool {
	return g.isStored() && class == goClassName
}

// readItemsAtRandomNode records one read of a key's stored list, if the class has stored lists.
func (c *listClient) readItemsAtRandomNode(ctx context.Context, key string) {
	if c.isStored() {
		_ = c.readItems(ctx, key, c.lab.nodes[c.rand.IntN(len(c.lab.nodes))]) // a fault may have hit the node
	}
}

// readItemsAtAllNodes records a read of a key's stored list at each node. Then it reads the state, which must have all these items.
func (c *listClient) readItemsAtAllNodes(ctx context.Context, key string) error {
	for _, n := range c.lab.nodes {
		var failure error
		err := waitUntil(ctx, answerPatience, "the final read of the items of "+c.class+"/"+key+" at "+n.name, func() bool {
			failure = c.readItems(ctx, key, n)
			return failure == nil
		})
		if err != nil {
			return fmt.Errorf("%w; last error: %w", err, failure)
		}
	}
	return c.readFinalState(ctx, key, nil)
}

// readItems reads a key's whole stored list at one node, and records the read if it succeeds.
func (c *listClient) readItems(ctx context.Context, key string, n *node) error {
	ctx, cancel := context.WithTimeout(c.lab.asAdmin(ctx), requestTimeout)
	defer cancel()
	call := history.ListCall{Class: c.class, Key: key, Method: "ReadList at " + n.name, Began: c.now()}
	if c.cutsLists(c.class) { // the list fits into one page, because a key gets only callsPerKey calls
		page, err := limpetv1.NewMemberClient(n.conn).ReadList(ctx, &limpetv1.ReadListRequest{Space: c.class, Key: key, List: editedList, Limit: limpetv1.MaxPageItems})
		if err != nil {
			return err
		}
		call.EditedAtNode = &history.EditedList{Items: parseItems(page), Generation: page.GetGeneration()}
	}
	for !call.OK {
		page, err := limpetv1.NewMemberClient(n.conn).ReadList(ctx, &limpetv1.ReadListRequest{
			Space: c.class, Key: key, List: itemsList, Start: int64(len(call.List)), Limit: 1 + c.rand.Int32N(maxItemsPerPage),
		})
		if err != nil {
			return err
		}
		call.List = append(call.List, parseItems(page)...)
		call.Pages = append(call.Pages, history.ItemPage{Length: int(page.GetLength()), Generation: page.GetGeneration()})
		call.OK = len(page.GetItems()) == 0 || len(call.List) >= int(page.GetLength())
	}
	call.Ended = c.now()
	c.record(call)
	return nil
}

func parseItems(page *limpetv1.ReadListResponse) (values []int) {
	for _, item := range page.GetItems() {
		value, _ := strconv.Atoi(item) // the judges refuse 0, because no call sends it
		values = append(values, value)
	}
	return values
}

// ItemCounts shows how much the stored lists of a class were used.
type ItemCounts struct {
	// Items is the final length of the list "items", summed over all keys.
	Items     int `json:"items"`
	NodeReads int `json:"node_reads"`
	// ReadsAfterMove counts the methods that have read items of an earlier instance. An iteration doesn't fill the cache, so each of
	// them has asked a node. SharedAfterMove counts the shared methods among them.
	ReadsAfterMove  int `json:"reads_after_move"`
	SharedAfterMove int `json:"shared_after_move"`
	// Pops and Truncates count the completed cuts of the list "edited".
	Pops      int `json:"pops,omitempty"`
	Truncates int `json:"truncates,omitempty"`
}

// String returns the counts as a part of a sentence.
func (c *ItemCounts) String() string {
	cuts := ""
	if c.Pops > 0 {
		cuts = fmt.Sprintf(", cut by %d pops and %d truncates", c.Pops, c.Truncates)
	}
	return fmt.Sprintf("%d items in stored lists%s, read %d times at nodes and %d times in methods after a move (%d shared)",
		c.Items, cuts, c.NodeReads, c.ReadsAfterMove, c.SharedAfterMove)
}

func countItems(calls []history.ListCall) *ItemCounts {
	var counts ItemCounts
	for _, ofKey := range history.ByKey(calls) {
		length := 0
		for _, call := range ofKey {
			hadItemsEarlier := func(c history.ListCall) bool { return c.Stored != nil && c.Stored.Length > 0 && c.Fence < call.Fence }
			if call.Value != 0 && call.Stored != nil && call.Stored.Edited != nil {
				switch removed := history.EditedRemoved(len(call.List)); {
				case removed == 1:
					counts.Pops++
				case removed > 1:
					counts.Truncates++
				}
			}
			if len(call.Pages) > 0 {
				counts.NodeReads++
				length = max(length, len(call.List))
			} else if slices.ContainsFunc(ofKey, hadItemsEarlier) {
				counts.ReadsAfterMove++
				if call.Method == methodPeek {
					counts.SharedAfterMove++
				}
			}
		}
		counts.Items += length
	}
	return &counts
}
