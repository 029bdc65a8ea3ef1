// Package clustertest provides commands for the tests of cluster packages.
package clustertest

import (
	"fmt"
	"math/rand/v2"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

const tenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"

// Bootstrap returns the first command of a cluster.
func Bootstrap() fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenant, TenantName: "default", ClusterId: "cluster-under-test", KeyId: "key-1", Key: []byte("not a real key"),
	}}}
}

// RegisterWorker returns a command that creates a valid worker. Different numbers create different workers.
func RegisterWorker(number int) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: tenant, WorkerId: string(WorkerID(number)), Name: "w-" + strconv.Itoa(number),
		Actions: []string{"a:b"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 10}},
	}}}
}

// WorkerID returns the id of the test worker with the given number.
func WorkerID(number int) state.WorkerID {
	return state.WorkerID(fmt.Sprintf("00000000-0000-7000-8000-%012d", number))
}

// RandomText returns letters that compression can hardly shorten. The same seed gives the same text.
func RandomText(seed uint64, length int) string {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	random, text := rand.New(rand.NewPCG(1, seed)), make([]byte, length) //nolint:gosec // the text isn't secret
	for i := range text {
		text[i] = letters[random.IntN(len(letters))]
	}
	return string(text)
}
