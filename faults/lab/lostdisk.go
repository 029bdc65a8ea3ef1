package lab

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// forgottenDisk is reserved like a host while a node has not caught up after the loss of its disk. If a majority lost
// their disks, the cluster would wait for an operator.
const forgottenDisk = "a forgotten disk"

// forgetDisk kills the node and deletes its data. The directory stays, because it can be a mounted disk.
func (n *node) forgetDisk() error {
	n.kill()
	list, err := os.ReadDir(n.dir)
	for _, entry := range list {
		err = errors.Join(err, os.RemoveAll(filepath.Join(n.dir, entry.Name())))
	}
	if err != nil {
		return fmt.Errorf("delete the data of %s: %w", n.name, err)
	}
	return nil
}

func (l *Lab) forgetRandomDisk(ctx context.Context, r *rand.Rand) (string, func(), error) {
	n := l.nodes[r.IntN(len(l.nodes))]
	if len(l.nodes) < 3 || !l.injector.reserve(n.name, forgottenDisk) {
		return "", nil, nil
	}
	end := func() {
		l.startNodeOrLog(n)
		l.injector.release(n.name)
		if l.awaitVote(ctx, n) == nil {
			l.injector.release(forgottenDisk)
		}
	}
	if err := n.forgetDisk(); err != nil {
		end()
		return "", nil, err
	}
	return n.name, end, nil
}

// awaitVote waits until a node that has lost its disk takes part in elections again.
func (l *Lab) awaitVote(ctx context.Context, n *node) error {
	const patience = time.Minute
	return waitUntil(ctx, patience, n.name+" to catch up", func() bool {
		one, cancel := context.WithTimeout(l.asAdmin(ctx), 2*time.Second)
		defer cancel()
		st, err := n.admin().GetClusterStatus(one, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		return err == nil && slices.ContainsFunc(st.GetNodes(), func(x *limpetv1.NodeInfo) bool {
			return x.GetName() == n.name && (x.GetState() == "follower" || x.GetState() == "leader")
		})
	})
}

// forgetDiskInOutage stops a minority of the nodes while clients start runs. Then it kills the others, and one of them
// loses its disk. This node and the minority start first. Together they are a majority that lacks confirmed runs.
func forgetDiskInOutage(ctx context.Context, l *Lab) error {
	const phase = 4 * time.Second
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	followers := l.followers(leader)
	if len(followers) < 2 {
		return fmt.Errorf("the scenario needs 3 or more nodes, and the cluster has %d", len(l.nodes))
	}
	empty, behind := followers[0], followers[1:1+len(followers)/2]
	startNodes := func(list []*node) {
		for _, n := range list {
			l.startNodeOrLog(n)
		}
	}
	err = l.withFault(ctx, diskForgotten, empty.name, func() (func(), error) {
		for _, n := range behind {
			n.kill()
		}
		return func() { startNodes(l.nodes) }, nil
	}, func() error {
		if err := sleep(ctx, phase); err != nil {
			return err
		}
		for _, n := range l.nodes {
			n.kill()
		}
		if err := empty.forgetDisk(); err != nil {
			return err
		}
		startNodes(followers[:1+len(behind)])
		return sleep(ctx, phase)
	})
	if err != nil {
		return err
	}
	if err := l.awaitVote(ctx, empty); err != nil {
		return err
	}
	return sleep(ctx, phase)
}
