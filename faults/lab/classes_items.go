package lab

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// A stored class also appends its values to stored lists, and each method returns their items; see [history.ItemEvidence]. This
// file reads one of these lists at the nodes, without a worker. The judges treat such a read like a call of methodRead.

const (
	// withoutListsVariable is set in the environment of the workers if the nodes have no stored lists.
	withoutListsVariable = "LAB_WITHOUT_LISTS"
	itemsList            = "items"
	// maxItemsPerPage is so small that most reads need several pages.
	maxItemsPerPage = 40
)

// nodesHaveLists returns false for the nodes of a release without stored lists.
func (l *Lab) nodesHaveLists(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(l.asAdmin(ctx), answerPatience)
	defer cancel()
	_, err := limpetv1.NewMemberClient(l.nodes[0].conn).ReadList(ctx, &limpetv1.ReadListRequest{Space: goClassName, Key: "unused", List: itemsList})
	if status.Code(err) == codes.Unimplemented {
		l.logf("stored lists aren't tested, because %s doesn't have them", l.cfg.Bin)
		return false
	}
	return true
}

// readItemsAtRandomNode records one read of a key's stored list, if the class has stored lists.
func (c *listClient) readItemsAtRandomNode(ctx context.Context, key string) {
	if c.hasLists {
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
	for !call.OK {
		page, err := limpetv1.NewMemberClient(n.conn).ReadList(ctx, &limpetv1.ReadListRequest{
			Space: c.class, Key: key, List: itemsList, Start: int64(len(call.List)), Limit: 1 + c.rand.Int32N(maxItemsPerPage),
		})
		if err != nil {
			return err
		}
		for _, item := range page.GetItems() {
			value, _ := strconv.Atoi(item) // the judges refuse 0, because no call sends it
			call.List = append(call.List, value)
		}
		call.Pages = append(call.Pages, history.ItemPage{Length: int(page.GetLength()), Generation: page.GetGeneration()})
		call.OK = len(page.GetItems()) == 0 || len(call.List) >= int(page.GetLength())
	}
	call.Ended = c.now()
	c.record(call)
	return nil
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
}

// String returns the counts as a part of a sentence.
func (c *ItemCounts) String() string {
	return fmt.Sprintf("%d items in stored lists, read %d times at nodes and %d times in methods after a move (%d shared)",
		c.Items, c.NodeReads, c.ReadsAfterMove, c.SharedAfterMove)
}

func countItems(calls []history.ListCall) *ItemCounts {
	var counts ItemCounts
	for _, ofKey := range history.ByKey(calls) {
		length := 0
		for _, call := range ofKey {
			hadItemsEarlier := func(c history.ListCall) bool { return c.Stored != nil && c.Stored.Length > 0 && c.Fence < call.Fence }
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
