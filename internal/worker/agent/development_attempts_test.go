package agent

import (
	"fmt"
	"maps"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestRefusedClaimEndsTheAttemptsWithItsFence(t *testing.T) {
	running := map[string]bool{}
	attempts := newAttemptObserver(func(taskRun string, isRunning bool) { running[taskRun] = isRunning })
	exchange := func(method string, request, reply proto.Message) {
		t.Helper()
		requestData, _ := proto.Marshal(request)
		replyData, _ := proto.Marshal(reply)
		stream := &observedStream{ServerStream: &programCall{request: requestData}, method: method, attempts: attempts}
		if stream.RecvMsg(&rawMessage{}) != nil || stream.SendMsg(&rawMessage{replyData}) != nil {
			t.Fatalf("%s has failed", method)
		}
	}
	for taskRun, key := range map[string]fencedKey{"refused": {"a", "7"}, "shared": {"a", "7"}, "returned": {"a", "8"}, "granted": {"b", "7"}} {
		metadata := fmt.Sprintf(`{%q: %q, %q: %q}`, limpetv1.MetadataPinKey, key.key, limpetv1.MetadataPinFence, key.fence)
		exchange(methodListenV2, nil, &compat.AssignedAction{ActionType: compat.ActionType_START_STEP_RUN, TaskRunExternalId: taskRun, AdditionalMetadata: &metadata})
	}
	for key, isStale := range map[string]bool{"a": true, "b": false} {
		claim := &limpetv1.ClaimResourceRequest{Key: &limpetv1.FencedKey{Space: "model", Key: key, Fence: 7}}
		exchange(limpetv1.Member_ClaimResource_FullMethodName, claim, &limpetv1.ClaimResourceResponse{IsStale: isStale})
	}
	if want := map[string]bool{"refused": false, "shared": false, "returned": true, "granted": true}; !maps.Equal(running, want) {
		t.Errorf("got the running attempts %v, want %v", running, want)
	}
}
