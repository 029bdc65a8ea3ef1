package main

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// If a flag were lost, or stored in the wrong field, a command would do something else than the user typed, or change
// more runs.
func TestCommandsSendExpectedRequests(t *testing.T) {
	hideClusters(t)
	type request struct {
		method string
		proto.Message
	}
	got := make(chan request, 100)
	n := &fakeNode{text: "x", onCall: func(method string, r proto.Message) { got <- request{method, r} }}
	at := n.start(t)
	// Each word of a line is one argument. The list contains the first requests that the command must send.
	for line, want := range map[string][]string{
		`run trigger w --input {"a":1} --on-lost repin --priority 3 --worker gpu`: {`TriggerRun workflow:"w" input:'{"a":1}' metadata:'{"limpet.on_lost":"repin"}' priority:3 desired_worker:"gpu"`},
		"run get r --events":      {`GetRun id:"r" events:true`},
		"key logs chat/17":        {`ListLogs limit:1000 sticky_key:"chat/17"`},
		"run logs r --limit 5":    {`ListLogs run:"r" limit:5`},
		"run cancel r --children": {`CancelRun id:"r" children:true`},
		"run replay r":            {`ReplayRun id:"r"`},
		"run list --status failed --workflow w --worker gpu --label a=b --since 1500ms --parent r --limit 1": {`ListRuns status:"failed" workflow:"w" worker:"gpu" metadata:"a=b" since_seconds:2 parent:"r" limit:1`},
		"run cancel --workflow w --worker gpu --label a=b --since 90s --limit 1 --children --yes":            {`ListRuns status:"queued,running" workflow:"w" worker:"gpu" metadata:"a=b" since_seconds:90 limit:1`, `CancelRun id:"x" children:true`},
		"run replay --workflow w --limit 1 --yes":                                                            {`RetryRuns filter:{workflow:"w" limit:1} all_tasks:true preview:true rate:200`, `RetryRuns filter:{workflow:"w" limit:2147483647} all_tasks:true cursor:"x" stop:"x" rate:200`},
		"run replay r --latest --dry-run":                                                                    {`RetryRuns ids:"r" all_tasks:true latest:true preview:true rate:200`},
		"run retry r --if-state-gone restart":                                                                {`RetryRuns ids:"r" if_state_gone:"restart" preview:true rate:200`},
		"run retry --group g --error e --by-end --since 1970-01-02T00:00Z --until 1970-01-03T00:00Z --rate 5 --limit 1 --dry-run": {
			`RetryRuns filter:{group:"g" error:"e" by_end:true since_ms:86400000 until_ms:172859999 limit:1} preview:true rate:5`,
		},
		"run failures --workflow w --since 1h":          {`ListFailures workflow:"w" since_seconds:3600 by_end:true limit:50 without_refused:true`},
		"run list --count --status failed":              {`CountRuns status:"failed" limit:50`},
		"worker pause w --reason lunch":                 {`SetMode worker:"w" mode:WORKER_MODE_PAUSED reason:"lunch"`, `GetWorker worker:"x"`},
		"worker resume w --reason back":                 {`SetMode worker:"w" mode:WORKER_MODE_ACTIVE reason:"back"`, `GetWorker worker:"x"`},
		"worker drain w --deadline 90s --reason kernel": {`SetMode worker:"w" mode:WORKER_MODE_DRAINING deadline_ms:90000 reason:"kernel"`},
		"pin list --worker w --limit 5":                 {`ListPins worker:"w" limit:5`},
		"pin release r --reason lost":                   {`ReleaseRunPin run_id:"r" reason:"lost"`},
		"pin move r --to w --reason room":               {`MoveRunPin run_id:"r" worker:"w" reason:"room"`},
		`schedule create w --cron @daily --name n --input {"a":1} --metadata {"k":2} --priority 2`: {`CreateSchedule workflow:"w" name:"n" cron:"@daily" input:'{"a":1}' metadata:'{"k":2}' priority:2`},
		"schedule create w --at 2030-01-02T03:04:05Z":                                              {`CreateSchedule workflow:"w" at_ms:1893553445000`},
		"schedule list --kind cron --workflow w --limit 5":                                         {`ListSchedules kind:"cron" workflow:"w" limit:5`},
		"schedule pause s":                                                   {`SetSchedule schedule:"s" enabled:false`},
		"schedule resume s":                                                  {`SetSchedule schedule:"s" enabled:true`},
		"schedule delete s --yes":                                            {`DeleteSchedule schedule:"s"`},
		"filter delete f --yes":                                              {`DeleteFilter filter:"f"`},
		"webhook delete h --yes":                                             {`DeleteWebhook name:"h"`},
		"rate-limit delete r --yes":                                          {`DeleteRateLimit key:"r"`},
		"topic delete t --namespace n --yes":                                 {`DeleteTopic namespace:"n" topic:"t"`},
		"topic list --search t --limit 5":                                    {`ListTopics search:"t" limit:5`},
		"rate-limit put r --limit 100 --per hour":                            {`PutRateLimit key:"r" limit:100 window:"hour"`},
		`filter create w --scope eu --expression true --payload {"a":1}`:     {`CreateFilter workflow:"w" scope:"eu" expression:"true" payload:'{"a":1}'`},
		"filter list --workflow w --scope eu --limit 5":                      {`ListFilters workflow:"w" scope:"eu" limit:5`},
		"workflow set w on_lost=fail":                                        {`SetWorkflowPolicy workflow:"w" on_lost:"fail"`},
		"workflow set w cancelled=error":                                     {`SetWorkflowPolicy workflow:"w" cancelled:"error"`},
		"workflow set w cleanup=free":                                        {`SetWorkflowPolicy workflow:"w" cleanup:"free"`},
		"workflow set w cleanup=":                                            {`SetWorkflowPolicy workflow:"w" cleanup:""`},
		"workflow delete w --force --yes":                                    {`DeleteWorkflow workflow:"w" force:true`},
		"workflow delete w --yes":                                            {`DeleteWorkflow workflow:"w"`},
		"token create --role read --name n --tenant t --ttl 48h --address a": {`CreateToken role:"read" name:"n" tenant:"t" ttl_seconds:172800 grpc_address:"a"`},
		"token list --tenant t":                                              {`ListTokens tenant:"t"`},
		"token revoke n --reason stolen --tenant t --with-made --yes":        {`RevokeToken token:"n" reason:"stolen" tenant:"t" with_made:true`},
		"token revoke n --yes":                                               {`RevokeToken token:"n"`},
		"token retire-keys --reason leak --yes":                              {`RevokeToken old_keys:true reason:"leak"`},
		"tenant create t --live-runs 5":                                      {`CreateTenant name:"t" limits:{live_runs:5}`},
		"tenant set t --name u":                                              {`SetTenant tenant:"t" name:"u" limits:{}`},
		"tenant delete t --cancel-runs --yes":                                {`DeleteTenant tenant:"t" cancel_runs:true`},
		"events --type lease,pin --limit 5":                                  {`ListEvents types:"lease" types:"pin" limit:5`},
		"audit --limit 5":                                                    {`ListAudit limit:5`},
		"explain r --kind task":                                              {`Explain id:"r" kind:"task"`},
		"explain --code SLOTS_FULL --limit 5":                                {`ListWaiting code:"SLOTS_FULL" limit:5`},
		"plan run w --priority 2 --worker gpu":                               {`PlanRun workflow:"w" input:"{}" priority:2 desired_worker:"gpu"`},
		"cluster remove n --force --yes":                                     {`RemoveNode name:"n" force:true`},

		"key list --space chat --worker w --limit 1":                        {`ListStickyKeys space:"chat" worker:"w" limit:1`},
		"key release chat/17 --reason done":                                 {`ReleaseStickyKey name:"chat/17" reason:"done"`},
		"run cancel --key chat/17 --limit 1 --yes":                          {`ListRuns status:"queued,running" sticky_key:"chat/17" limit:1`, `CancelRun id:"x"`},
		"worker drain w --keep-keys-until-idle":                             {`SetMode worker:"w" mode:WORKER_MODE_DRAINING keys:DRAIN_KEYS_UNTIL_IDLE`},
		"workflow set w key=input.a key-space=s key-strategy=soft key-ttl=": {`SetWorkflowPolicy workflow:"w" key:"input.a" key_space:"s" key_strategy:"soft" key_ttl:""`},
		"tenant set t --sticky-keys 5":                                      {`SetTenant tenant:"t" limits:{sticky_keys:5}`},
	} {
		code, _, errs := runCLI(t, append(strings.Fields(line), "--addr", at, "--token", "x")...)
		if code != exitOK || len(got) < len(want) {
			t.Errorf("%s: exit %d after %d requests: %s", line, code, len(got), errs)
		}
		for i := 0; len(got) > 0; i++ {
			r := <-got
			if i >= len(want) {
				continue
			}
			method, text, _ := strings.Cut(want[i], " ")
			like := r.ProtoReflect().New().Interface()
			if err := prototext.Unmarshal([]byte(text), like); method != r.method || err != nil || !proto.Equal(like, r.Message) {
				t.Errorf("%s: request %d is %s %v, want %s; %v", line, i+1, r.method, r.Message, want[i], err)
			}
		}
	}
}
