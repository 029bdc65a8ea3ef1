// Package clustertest provides commands for the tests of cluster packages.
package clustertest

import (
	"bytes"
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

// ContainsPiece reports whether data contains any ten successive letters of a text from [RandomText]. Compression without
// entropy coding, as in the log, the snapshots and the stored values, leaves such pieces as they are.
func ContainsPiece(data []byte, text string) bool {
	const length = 10
	for i := range len(text) - length + 1 {
		if bytes.Contains(data, []byte(text[i:i+length])) {
			return true
		}
	}
	return false
}

// ImportKey returns a command that stores a text in the field "text" of a key of the class "chat", and replaces its other data.
func ImportKey(key, text string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
		TenantId: tenant, Replace: true, Keys: []*limpetv1.ImportedKey{{Space: "chat", Key: key, Commit: &limpetv1.Commit{
			Version: "1", Changes: []*limpetv1.FieldChange{{Name: "text", Value: strconv.Quote(text)}},
		}}},
	}}}
}

// DeleteKey returns a command that deletes a key from [ImportKey].
func DeleteKey(key string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteStoredKeys{DeleteStoredKeys: &limpetv1.DeleteStoredKeys{
		TenantId: tenant, Space: "chat", Keys: []string{key},
	}}}
}
