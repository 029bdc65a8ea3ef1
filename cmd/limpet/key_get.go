package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/transport/admin"
)

// This file reads the data for `limpet key get`, and decides its exit code. key_page.go prints the data for people.

// maxFinishedRunsOfKey limits the finished runs on the page of a key.
const maxFinishedRunsOfKey = 10

func newGetKey(c *client) *cobra.Command {
	var items itemPage
	cmd := c.addWatchFlag(&cobra.Command{
		Use: "get SPACE/KEY", Short: "Show a key: its worker or why it left, its stored data, and its waiting and latest calls", Args: cobra.ExactArgs(1),
		Long: `Show a key of a class: its worker, or when and why it left memory, its state, lists and timers, the disk of its folder, and its
unfinished and latest calls. SPACE is the class. Each finished call shows how long it waited, and its times in load, in the
method and in save. The state, the lists and the timers need a token of the role client or operate. -o wide adds details, such
as the key's fence.

An instance's ports show their numbers on the worker, their processes, and their connections, which include those that the
nodes keep for later requests. A call of limpet-load has loaded the key for a request.

For a sticky key of a workflow, the command shows its worker and its runs.

The exit code is 3 if the key has no worker, no unfinished run and no stored data. The command then still prints the key's
history, but not in the formats for programs.`,
		Annotations: map[string]string{"name": "SPACE/KEY"},
		Example:     "  limpet key get chat/17\n  limpet key get chat/17 --list messages --start 100 --limit 50",
		RunE: func(cmd *cobra.Command, args []string) error {
			if items.isChosen() {
				return c.showItems(cmd.Context(), args[0], &items)
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error { return c.getKey(ctx, a, args[0]) })
		},
	})
	items.bind(cmd.Flags())
	return cmd
}

// keyPage contains the data that `limpet key get` shows.
type keyPage struct {
	*limpetv1.DescribeKeyResponse

	name string
	// finished begins with the latest run.
	finished        []*limpetv1.RunInfo
	hasMoreFinished bool
}

func (p *keyPage) isOfClass() bool { return len(p.GetMethods()) > 0 || p.GetHasPorts() }

// nounForUse names the things that load the key.
func (p *keyPage) nounForUse() string {
	if p.GetHasPorts() {
		return "call or request"
	}
	return "call"
}

func (p *keyPage) exists() bool {
	return p.GetInUse() != nil || p.GetStored() != nil || p.GetHidesStored()
}

func (p *keyPage) hasHistory() bool { return p.GetLeft() != nil || len(p.finished) > 0 }

func (c *client) getKey(ctx context.Context, a limpetv1.AdminClient, name string) error {
	described, err := a.DescribeKey(ctx, &limpetv1.DescribeKeyRequest{Name: name})
	if err != nil {
		return err
	}
	page := &keyPage{DescribeKeyResponse: described, name: cmp.Or(described.GetExactName(), name)}
	var notFound error
	if !page.exists() {
		// The error of this call distinguishes an unused key from a node whose data may be out of date.
		page.InUse, notFound = a.GetStickyKey(ctx, &limpetv1.GetStickyKeyRequest{Name: page.name})
		if notFound != nil && (status.Code(notFound) != codes.NotFound || c.isForPrograms()) {
			return notFound
		}
		if page.GetInUse().GetKey().GetWorker() != "" { // a worker has got the key between the two calls
			page.Left = nil
		}
	}
	c.readFinishedRuns(ctx, a, page)
	if page.GetHidesStored() {
		c.warn("stored state is not shown, because that needs a token of the role client or operate")
	}
	switch {
	case c.isForPrograms():
		return c.printValue(page.facts())
	case notFound == nil:
		return c.showKeyPage(page)
	case page.hasHistory():
		return cmp.Or[error](c.showKeyPage(page), &exitError{code: exitNotFound, err: errReported})
	}
	return &exitError{code: exitNotFound, err: unknownKeyError(ctx, a, page)}
}

// unknownKeyError returns the error for a key without a worker, stored data or runs.
func unknownKeyError(ctx context.Context, a limpetv1.AdminClient, page *keyPage) error {
	if page.isOfClass() {
		return fmt.Errorf("the key %q has no state and no calls in the cluster; its first %s creates it", page.name, page.nounForUse())
	}
	if typo := describeMistypedClass(ctx, a, page.name); typo != "" {
		return errors.New(typo)
	}
	return fmt.Errorf("the key %q has no worker, no stored data and no runs; `limpet key list` shows the keys in use", page.name)
}

// describeMistypedClass suggests a class whose name resembles the space of a key. It returns "" if the space is a class, if
// no class resembles it, or if the node doesn't answer.
func describeMistypedClass(ctx context.Context, a limpetv1.AdminClient, key string) string {
	space, _, _ := strings.Cut(strings.ToLower(key), "/")
	methods, err := listMethods(ctx, a)
	classes := slices.Sorted(maps.Keys(methods))
	if err != nil || slices.Contains(classes, space) || input.Closest(space, classes) == "" {
		return ""
	}
	return fmt.Sprintf("unknown class %q; %s", space, offerNames(space, "classes", classes))
}

// readFinishedRuns adds the latest finished runs to a page. After an error it only warns, because the rest is still useful.
func (c *client) readFinishedRuns(ctx context.Context, a limpetv1.AdminClient, page *keyPage) {
	filter := &runFilter{key: page.name, status: "completed,failed,cancelled", limit: maxFinishedRunsOfKey}
	var err error
	if page.finished, page.hasMoreFinished, err = filter.list(ctx, a); err != nil {
		c.warn("finished runs are not shown: " + input.Line(statusMessage(status.Convert(err))))
	}
}

// usage returns the answer of GetStickyKey. For a key that is not in use, it returns an unbound key without runs.
func (p *keyPage) usage() *limpetv1.GetStickyKeyResponse {
	space, key, _ := strings.Cut(p.name, "/")
	unused := &limpetv1.StickyKeyInfo{Name: p.name, Space: space, Key: key, State: admin.UnboundKey}
	return cmp.Or(p.GetInUse(), &limpetv1.GetStickyKeyResponse{Key: unused})
}

// facts returns the page for programs. The fields of GetStickyKeyResponse are at the top level.
func (p *keyPage) facts() map[string]any {
	facts := messageToMap(p.usage())
	described := messageToMap(p.DescribeKeyResponse)
	for _, name := range []string{
		"left", "methods", "is_stored_class", "hides_stored", "events", "latest_events", "watchers", "lacks_watchers", "near_limits", "folder",
		"has_ports", "ports", "ports_error", "load_failed_on",
	} {
		facts[name] = described[name]
	}
	facts["finished_runs"] = messageToMap(&limpetv1.ListRunsResponse{Runs: p.finished})["runs"]
	if p.GetStored() != nil {
		facts["stored"] = storedjson.Describe(p.GetStored(), true)
	}
	return facts
}
