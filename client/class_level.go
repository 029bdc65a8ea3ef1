package limpet

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// neededLevel is the lowest level of a cluster that can serve classes. The code for classes relies on it.
	neededLevel = 11
	levelPause  = time.Second
)

func newOldClusterError(found error) error {
	return fmt.Errorf("this library needs a cluster at level %d or higher, so upgrade the nodes first: %w", neededLevel, found)
}

// explainOldNode adds the cause to the error of a node that lacks a method. It returns other errors unchanged.
func explainOldNode(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return newOldClusterError(fmt.Errorf("a node supports only a lower level (%w)", err))
	}
	return err
}

// waitForLevel waits while new nodes still have a lower level, as after an upgrade or a restore. It returns an error for an old node.
func (c *Client) waitForLevel(ctx context.Context) error {
	for tries := 0; ; tries++ {
		err := c.call(ctx, "check the cluster's level", func(ctx context.Context, conn grpc.ClientConnInterface) error {
			_, err := limpetv1.NewMemberClient(conn).RequireLevel(ctx, &limpetv1.RequireLevelRequest{Level: neededLevel})
			return err
		})
		if status.Code(err) != codes.FailedPrecondition {
			return explainOldNode(err)
		}
		if tries == 0 {
			c.cfg.warningLogger().Warn("limpet: the worker waits, because " + newOldClusterError(err).Error())
		}
		if !sleep(ctx, levelPause) {
			return context.Cause(ctx)
		}
	}
}
