package auth

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/text/choice"
)

// Role determines which calls a token can make.
type Role string

// The roles. Their permissions are listed below.
const (
	// RoleWorker is for a process that executes tasks.
	RoleWorker Role = "worker"
	// RoleClient is for a program that starts runs and reads their results.
	RoleClient Role = "client"
	// RoleSDK is for a program that executes tasks and also starts runs, like most programs that use an SDK.
	RoleSDK Role = "sdk"
	// RoleRead is for read-only access.
	RoleRead Role = "read"
	// RoleOperate is for the daily operation of the cluster.
	RoleOperate Role = "operate"
	// RoleAdmin may do everything. No other role can create and revoke tokens.
	RoleAdmin Role = "admin"
)

// Permissions is a set of permissions. A role may make a call if it has at least one of the permissions that the call needs.
type Permissions uint8

const (
	work Permissions = 1 << iota
	run
	inspect
	operate
	administer
	noRole

	// Open is for calls that need no token.
	Open Permissions = 0
	// AnyToken is for calls that every valid token may make.
	AnyToken = work | inspect
)

// rolePermissions contains the permissions of each role.
var rolePermissions = map[Role]Permissions{ //nolint:gochecknoglobals // a table that is never changed
	RoleWorker:  work,
	RoleRead:    inspect,
	RoleClient:  inspect | run,
	RoleSDK:     inspect | run | work,
	RoleOperate: inspect | run | operate,
	RoleAdmin:   inspect | run | work | operate | administer,
}

// permissionRoles maps each permission to the most limited role that has it. Errors and documents list the roles in
// this order.
var permissionRoles = []struct { //nolint:gochecknoglobals // a table that is never changed
	Permissions
	role Role
}{{work, RoleWorker}, {inspect, RoleRead}, {run, RoleClient}, {operate, RoleOperate}, {administer, RoleAdmin}}

// Cost is the class of a call by its processor time. It determines whether the call waits for a permit from the budget
// for expensive work: see [cpubudget].
type Cost uint8

const (
	// Cheap calls always take little processor time, even with a large state. They wait for a permit only while a
	// request of [cpubudget.LargePayload] bytes or more is decoded, and are never refused.
	Cheap Cost = iota + 1
	// Sized calls take time in proportion to the size of the request, or to the cost of the expressions that are
	// evaluated for it. They wait for a permit only if the request has [cpubudget.LargePayload] bytes or more, or an
	// expression takes more than a few steps.
	Sized
	// Expensive calls take more time if the state or the history is larger, or if the caller asks for more. They always
	// wait for a permit.
	Expensive
)

// callRule contains the permissions that a call requires, and its cost class.
type callRule struct {
	need Permissions
	cost Cost
}

// policy has a row for each gRPC method and each HTTP route. It is the only table that determines which permissions a
// call needs. Tests compare it with the served calls and with docs/reference/permissions.md.
var policy = map[string]callRule{ //nolint:gochecknoglobals // a table that is never changed
	// Calls of workers. Their streams of tasks only forward assignments, so they are cheap. Reports are Sized, but a busy
	// node doesn't refuse them. The two subscriptions at the end are for programs that wait for runs, so they need the
	// permission inspect. They are Sized, because a short request can ask for large results again and again.
	"/Dispatcher/GetVersion":                {AnyToken, Cheap},
	"/Dispatcher/Register":                  {work, Cheap},
	"/Dispatcher/Listen":                    {work, Cheap},
	"/Dispatcher/ListenV2":                  {work, Cheap},
	"/Dispatcher/Heartbeat":                 {work, Cheap},
	"/Dispatcher/SendStepActionEvent":       {work, Sized},
	"/Dispatcher/SendBatchActionEvent":      {work, Sized},
	"/Dispatcher/SendGroupKeyActionEvent":   {work, Cheap},
	"/Dispatcher/PutOverridesData":          {work, Cheap},
	"/Dispatcher/Unsubscribe":               {work, Cheap},
	"/Dispatcher/RefreshTimeout":            {work, Cheap},
	"/Dispatcher/ReleaseSlot":               {work, Cheap},
	"/Dispatcher/RestoreEvictedTask":        {work, Cheap},
	"/Dispatcher/UpsertWorkerLabels":        {work, Cheap},
	"/Dispatcher/SubscribeToWorkflowEvents": {inspect, Sized},
	"/Dispatcher/SubscribeToWorkflowRuns":   {inspect, Sized},

	"/v1.V1Dispatcher/DurableTask":           {work, Sized},
	"/v1.V1Dispatcher/RegisterDurableEvent":  {work, Cheap},
	"/v1.V1Dispatcher/ListenForDurableEvent": {work, Cheap},

	// These calls are not cheap, because each event is checked against all filters of its scope.
	"/EventsService/Push":              {run, Sized},
	"/EventsService/BulkPush":          {run, Sized},
	"/EventsService/ReplaySingleEvent": {run, Sized},
	"/EventsService/PutLog":            {work, Sized},
	"/EventsService/PutStreamEvent":    {work, Sized},

	// Tasks publish to topics too, so the permission work is enough.
	"/v1.V1Streams/Publish":          {work | run, Sized},
	"/v1.V1Streams/PublishBatch":     {work | run, Sized},
	"/v1.V1Streams/Reset":            {work | run, Cheap},
	"/v1.V1Streams/Subscribe":        {inspect, Sized},
	"/v1.V1Streams/GetTopicMetadata": {inspect, Cheap},

	// Workers of all SDKs register their workflows when they start, so PutWorkflow also accepts the permission work. It
	// is expensive because it compiles the expressions of the workflow.
	"/WorkflowService/PutWorkflow":         {work | run, Expensive},
	"/WorkflowService/ScheduleWorkflow":    {run, Sized},
	"/WorkflowService/TriggerWorkflow":     {run, Sized},
	"/WorkflowService/BulkTriggerWorkflow": {run, Sized},
	"/WorkflowService/PutRateLimit":        {work | run, Cheap},
	"/WorkflowService/PauseRateLimit":      {run, Cheap},

	"/v1.AdminService/PutWorkflow":        {work | run, Expensive},
	"/v1.AdminService/CancelTasks":        {run, Expensive}, // searches all runs for those that match a filter
	"/v1.AdminService/ReplayTasks":        {run, Expensive}, // searches all runs for those that match a filter
	"/v1.AdminService/TriggerWorkflowRun": {run, Sized},
	"/v1.AdminService/GetRunDetails":      {inspect, Expensive},
	"/v1.AdminService/BranchDurableTask":  {run, Cheap},

	// GetNodes needs the permission work, because its answer contains the key with which workers join the gossip.
	"/limpet.v1.Member/GetNodes":          {work, Cheap},
	"/limpet.v1.Member/ReportExit":        {work, Cheap},
	"/limpet.v1.Member/DrainWorker":       {work, Cheap},
	"/limpet.v1.Member/GetPlace":          {work, Cheap},
	"/limpet.v1.Member/FindStaleAttempts": {work, Sized},
	"/limpet.v1.Member/FindStaleKeys":     {work, Sized},
	"/limpet.v1.Member/LoadChildKeys":     {work, Sized},
	"/limpet.v1.Member/ReportUnusedSteps": {work, Sized},
	"/limpet.v1.Member/LoadSteps":         {work, Sized},
	"/limpet.v1.Member/GetMethod":         {work, Cheap},
	"/limpet.v1.Member/PutNote":           {work, Sized},
	"/limpet.v1.Member/PutStep":           {work, Sized},
	"/limpet.v1.Member/PutText":           {work, Sized},
	"/limpet.v1.Member/PutTexts":          {work, Sized},
	"/limpet.v1.Member/RenewFence":        {work, Cheap},
	"/limpet.v1.Member/ReportWaits":       {work, Sized},
	"/limpet.v1.Member/DescribeCluster":   {run, Cheap},
	"/limpet.v1.Member/StartCall":         {run, Sized},
	"/limpet.v1.Member/GetCall":           {inspect, Sized},
	"/limpet.v1.Member/ListCalls":         {inspect, Sized},
	"/limpet.v1.Member/StreamCalls":       {AnyToken, Cheap}, // the row of its method applies to each call in the stream

	// Stored state needs the permission run, so a token that only monitors the cluster can't read it. A worker can read only
	// the keys whose calls it executes.
	"/limpet.v1.Member/PutClassWorkflow": {work, Expensive},
	"/limpet.v1.Member/CommitCall":       {work, Sized},
	"/limpet.v1.Member/LoadState":        {work, Sized},
	"/limpet.v1.Member/LoadItems":        {work, Sized},
	"/limpet.v1.Member/GetFolder":        {work, Cheap},
	"/limpet.v1.Member/ClaimResource":    {work, Cheap},
	"/limpet.v1.Member/RequireLevel":     {work, Cheap},
	"/limpet.v1.Member/PutFolder":        {work, Cheap},
	"/limpet.v1.Member/CheckFolders":     {work, Sized}, // it waits for a permit only if it has folders to look up
	"/limpet.v1.Member/ReadList":         {run, Sized},
	"/limpet.v1.Member/GetState":         {run, Sized},
	"/limpet.v1.Member/ListStates":       {run, Expensive},
	"/limpet.v1.Member/WatchKey":         {run, Sized},
	"/limpet.v1.Member/CreateTicket":     {run, Cheap},
	"/limpet.v1.Member/CreateUrl":        {run, Cheap},
	"/limpet.v1.Member/OpenTunnel":       {work, Cheap},

	// Most of these calls are expensive, because they search all runs or workers, even to find one by its name or by the
	// beginning of its ID.
	"/limpet.v1.Admin/GetClusterStatus":   {inspect, Expensive}, // expensive, because each node computes the hash of its state
	"/limpet.v1.Admin/GetOverview":        {inspect, Expensive},
	"/limpet.v1.Admin/ListEvents":         {inspect, Expensive},
	"/limpet.v1.Admin/ListLogs":           {inspect, Expensive},
	"/limpet.v1.Admin/ListWorkers":        {inspect, Expensive},
	"/limpet.v1.Admin/GetWorker":          {inspect, Expensive},
	"/limpet.v1.Admin/ListWorkflows":      {inspect, Expensive},
	"/limpet.v1.Admin/ListRuns":           {inspect, Expensive},
	"/limpet.v1.Admin/CountRuns":          {inspect, Expensive},
	"/limpet.v1.Admin/ListFailures":       {inspect, Expensive},
	"/limpet.v1.Admin/GetRunStats":        {inspect, Expensive},
	"/limpet.v1.Admin/RetryRuns":          {run, Expensive},
	"/limpet.v1.Admin/GetRun":             {inspect, Expensive},
	"/limpet.v1.Admin/WaitRun":            {inspect, Expensive},
	"/limpet.v1.Admin/ListPins":           {inspect, Expensive},
	"/limpet.v1.Admin/ListStickyKeys":     {inspect, Expensive},
	"/limpet.v1.Admin/DescribeKey":        {inspect, Expensive},
	"/limpet.v1.Admin/ListClasses":        {inspect, Expensive},
	"/limpet.v1.Admin/GetClass":           {inspect, Expensive},
	"/limpet.v1.Admin/GetStickyKey":       {inspect, Expensive},
	"/limpet.v1.Admin/Explain":            {inspect, Expensive},
	"/limpet.v1.Admin/ListWaiting":        {inspect, Expensive},
	"/limpet.v1.Admin/PlanDrain":          {inspect, Expensive},
	"/limpet.v1.Admin/PlanRun":            {inspect, Expensive},
	"/limpet.v1.Admin/TriggerRun":         {run, Expensive},
	"/limpet.v1.Admin/CancelRun":          {run, Expensive},
	"/limpet.v1.Admin/ReplayRun":          {run, Expensive},
	"/limpet.v1.Admin/ListSteps":          {inspect, Expensive},
	"/limpet.v1.Admin/RestoreRun":         {run, Expensive},
	"/limpet.v1.Admin/ReleaseKey":         {run, Expensive},
	"/limpet.v1.Admin/ListSchedules":      {inspect, Expensive},
	"/limpet.v1.Admin/CreateSchedule":     {run, Sized},
	"/limpet.v1.Admin/SetSchedule":        {run, Cheap},
	"/limpet.v1.Admin/DeleteSchedule":     {run, Cheap},
	"/limpet.v1.Admin/ListFilters":        {inspect, Expensive},
	"/limpet.v1.Admin/CreateFilter":       {run, Expensive}, // compiles the filter's expression
	"/limpet.v1.Admin/DeleteFilter":       {run, Cheap},
	"/limpet.v1.Admin/ListWebhooks":       {inspect, Expensive},
	"/limpet.v1.Admin/CreateWebhook":      {run, Expensive}, // compiles the webhook's expressions
	"/limpet.v1.Admin/DeleteWebhook":      {run, Cheap},
	"/limpet.v1.Admin/ListRateLimits":     {inspect, Expensive},
	"/limpet.v1.Admin/PutRateLimit":       {run, Cheap},
	"/limpet.v1.Admin/DeleteRateLimit":    {run, Cheap},
	"/limpet.v1.Admin/PauseRateLimit":     {run, Cheap},
	"/limpet.v1.Admin/ListTopics":         {inspect, Expensive},
	"/limpet.v1.Admin/DeleteTopic":        {operate, Cheap},
	"/limpet.v1.Admin/ListSettings":       {inspect, Cheap},
	"/limpet.v1.Admin/ChangeSettings":     {operate, Cheap},
	"/limpet.v1.Admin/RemoveNode":         {operate, Cheap},
	"/limpet.v1.Admin/LeaveCluster":       {operate, Cheap},
	"/limpet.v1.Admin/TransferLeadership": {operate, Cheap},
	"/limpet.v1.Admin/SetMode":            {operate, Expensive},
	"/limpet.v1.Admin/SetWorkflowPolicy":  {operate, Cheap},
	"/limpet.v1.Admin/DeleteWorkflow":     {operate, Cheap},
	"/limpet.v1.Admin/PauseWorkflow":      {run, Cheap},
	"/limpet.v1.Admin/UnpauseWorkflow":    {run, Cheap},
	"/limpet.v1.Admin/ReleaseRunPin":      {operate, Expensive},
	"/limpet.v1.Admin/MoveRunPin":         {operate, Expensive},
	"/limpet.v1.Admin/ReleaseStickyKey":   {operate, Cheap},
	"/limpet.v1.Admin/ReadList":           {run, Sized},
	"/limpet.v1.Admin/UploadListPart":     {operate, Sized},
	"/limpet.v1.Admin/ImportStoredKeys":   {operate, Sized},
	"/limpet.v1.Admin/ForgetStep":         {operate, Expensive},
	"/limpet.v1.Admin/DeleteStoredKeys":   {operate, Sized},
	"/limpet.v1.Admin/ListHeldCalls":      {inspect, Expensive},
	"/limpet.v1.Admin/SettleHeldCalls":    {operate, Expensive},
	"/limpet.v1.Admin/ListDisks":          {inspect, Expensive},
	"/limpet.v1.Admin/ForgetDisk":         {operate, Cheap},
	"/limpet.v1.Admin/CallMethod":         {operate, Expensive}, // a program's calls would displace the whole audit log
	"/limpet.v1.Admin/ListAudit":          {operate, Expensive},
	"/limpet.v1.Admin/GetCaller":          {AnyToken, Cheap},
	"/limpet.v1.Admin/CreateToken":        {administer, Cheap},
	"/limpet.v1.Admin/ListTenants":        {administer, Expensive},
	"/limpet.v1.Admin/CreateTenant":       {administer, Cheap},
	"/limpet.v1.Admin/SetTenant":          {administer, Cheap},
	"/limpet.v1.Admin/DeleteTenant":       {administer, Cheap},
	"/limpet.v1.Admin/ListTokens":         {administer, Expensive},
	"/limpet.v1.Admin/RevokeToken":        {administer, Cheap},
	"/limpet.v1.Admin/SaveSnapshot":       {administer, Expensive},
	"/limpet.v1.Admin/UploadSnapshot":     {administer, Expensive},
	"/limpet.v1.Admin/RestoreSnapshot":    {administer, Expensive},

	"/grpc.health.v1.Health/Check": {Open, Cheap},
	"/grpc.health.v1.Health/List":  {Open, Cheap},
	"/grpc.health.v1.Health/Watch": {Open, Cheap},

	// These pages need no token. Except for the search in the docs, they are small or cached for all callers.
	"GET /livez":            {Open, Cheap},
	"GET /api/live":         {Open, Cheap},
	"GET /readyz":           {Open, Cheap},
	"GET /api/ready":        {Open, Cheap},
	"GET /metrics":          {Open, Cheap},
	"GET /status.json":      {Open, Cheap},
	"GET /api/openapi.yaml": {Open, Cheap},
	"GET /{$}":              {Open, Cheap},
	"GET /docs/":            {Open, Expensive}, // the search reads all pages

	// The dashboard. A login is expensive because it verifies a signature. POST /ui/call makes a gRPC call, and the row
	// of that call determines the role and the cost.
	"GET /ui/":               {Open, Cheap},
	"GET /ui/login":          {Open, Cheap},
	"POST /ui/login":         {Open, Expensive},
	"POST /ui/logout":        {Open, Cheap},
	"GET /ui/oidc/login":     {Open, Cheap},
	"GET /ui/oidc/callback":  {Open, Sized},
	"GET /ui/lab":            {administer, Cheap},
	"POST /ui/lab":           {administer, Cheap},
	"GET /ui/session":        {inspect, Cheap},
	"GET /ui/watch":          {inspect, Cheap},
	"POST /ui/link":          {inspect, Cheap},
	"POST /ui/call/{method}": {AnyToken, Sized},

	// These calls don't wait for free processor time, because operators need them most when a node is busy. The runtime
	// records only one CPU profile at a time.
	"GET /debug/log":           {operate, Cheap},
	"GET /debug/settings":      {operate, Cheap},
	"GET /debug/pprof/":        {operate, Cheap},
	"GET /debug/pprof/profile": {operate, Cheap},
	"GET /debug/pprof/symbol":  {operate, Cheap},
	"GET /debug/pprof/trace":   {operate, Cheap},
	// Only admins can read this profile, because it shows the arguments of the process, which may contain the cluster's
	// key.
	"GET /debug/pprof/cmdline": {administer, Cheap},

	"GET /api/v1/cluster":                   {inspect, Expensive},
	"GET /api/v1/cluster/tenants":           {administer, Expensive},
	"POST /api/v1/cluster/tenants":          {administer, Cheap},
	"PATCH /api/v1/cluster/tenants/{name}":  {administer, Cheap},
	"DELETE /api/v1/cluster/tenants/{name}": {administer, Cheap},

	"GET /api/v1/tenants/{tenant}": {AnyToken, Cheap},

	"POST /api/v1/call/{workflow}":                 {run, Sized},
	"POST /api/v1/call/{class}/{key}/{method}":     {run, Sized},
	"GET /api/v1/calls/{run}":                      {inspect, Sized},
	"GET /api/v1/calls/{class}/{key}":              {inspect, Sized},
	"DELETE /api/v1/calls/{run}":                   {run, Sized},
	"GET /api/v1/state/{class}/{key}":              {run, Sized},
	"GET /api/v1/state/{class}":                    {run, Expensive},
	"ANY /api/v1/port/{class}/{key}/{port}/{path}": {run, Cheap}, // ANY stands for all methods
	"GET /api/v1/watch/{class}/{key}":              {run, Sized},
	"POST /api/v1/tickets":                         {run, Sized},
	"POST /api/v1/urls":                            {run, Sized},
	"GET /api/v1/nodes":                            {run, Cheap},

	"GET /api/v1/tenants/{tenant}/worker":  {inspect, Expensive},
	"GET /api/v1/workers/{worker}":         {AnyToken, Expensive},
	"GET /api/v1/workers/{worker}/drain":   {inspect, Expensive},
	"POST /api/v1/workers/{worker}/drain":  {operate, Cheap},
	"POST /api/v1/workers/{worker}/resume": {operate, Cheap},
	// The permission work is enough for this call, because workers of SDKs pause themselves when they stop.
	"PATCH /api/v1/workers/{worker}": {work | operate, Cheap},
	// Only the worker's own process can make these calls.
	"POST /api/v1/workers/{worker}/hand-over":  {work, Cheap},
	"POST /api/v1/workers/{worker}/stale-keys": {work, Sized},

	"GET /api/v1/tenants/{tenant}/workflows":    {inspect, Expensive},
	"GET /api/v1/workflows/{workflow}":          {inspect, Expensive},
	"GET /api/v1/workflows/{workflow}/versions": {inspect, Expensive},
	"GET /api/v1/workflows/{workflow}/metrics":  {inspect, Expensive},
	// The permission run is enough for this call, because SDKs pause workflows with the tokens of their programs. The
	// handler lets only operators set onLost.
	"PATCH /api/v1/workflows/{workflow}":  {run, Cheap},
	"DELETE /api/v1/workflows/{workflow}": {operate, Cheap},

	"GET /api/v1/tenants/{tenant}/task-stats":             {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/queue-metrics":          {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/step-run-queue-metrics": {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/prometheus-metrics":     {inspect, Expensive},

	"GET /api/v1/tenants/{tenant}/rate-limits":    {inspect, Expensive},
	"DELETE /api/v1/tenants/{tenant}/rate-limits": {run, Cheap},

	"POST /api/v1/tenants/{tenant}/workflows/{workflow}/crons":       {run, Sized},
	"GET /api/v1/tenants/{tenant}/workflows/crons":                   {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/workflows/crons/{schedule}":        {inspect, Cheap},
	"PATCH /api/v1/tenants/{tenant}/workflows/crons/{schedule}":      {run, Cheap},
	"DELETE /api/v1/tenants/{tenant}/workflows/crons/{schedule}":     {run, Cheap},
	"POST /api/v1/tenants/{tenant}/workflows/{workflow}/scheduled":   {run, Sized},
	"GET /api/v1/tenants/{tenant}/workflows/scheduled":               {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/workflows/scheduled/{schedule}":    {inspect, Cheap},
	"PATCH /api/v1/tenants/{tenant}/workflows/scheduled/{schedule}":  {run, Cheap},
	"DELETE /api/v1/tenants/{tenant}/workflows/scheduled/{schedule}": {run, Cheap},
	"POST /api/v1/tenants/{tenant}/workflows/scheduled/bulk-delete":  {run, Expensive}, // sends a command to the leader for each schedule
	"POST /api/v1/tenants/{tenant}/workflows/scheduled/bulk-update":  {run, Expensive},
	"POST /api/v1/tenants/{tenant}/workflows/{workflow}/{schedule}":  {run, Sized},

	"GET /api/v1/stable/tenants/{tenant}/workflow-runs":              {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/workflow-runs/external-ids": {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/workflow-runs/count":        {inspect, Expensive},
	"POST /api/v1/stable/tenants/{tenant}/workflow-runs/trigger":     {run, Sized},
	"GET /api/v1/stable/workflow-runs/{run}":                         {inspect, Expensive},
	"GET /api/v1/stable/workflow-runs/{run}/status":                  {inspect, Cheap},
	"GET /api/v1/stable/workflow-runs/{run}/task-events":             {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/workflow-runs/{run}/shape":         {inspect, Expensive},
	"POST /api/v1/stable/workflow-runs/{run}/pin/release":            {operate, Cheap},
	"DELETE /api/v1/stable/workflow-runs/{run}/idempotency-key":      {run, Expensive},
	"POST /api/v1/stable/workflow-runs/{run}/pin/move":               {operate, Cheap},
	"GET /api/v1/tenants/{tenant}/audit":                             {operate, Expensive},
	"GET /api/v1/tenants/{tenant}/explain/{id}":                      {inspect, Expensive},

	"GET /api/v1/tenants/{tenant}/events":              {inspect, Expensive},
	"POST /api/v1/tenants/{tenant}/events":             {run, Sized},
	"POST /api/v1/tenants/{tenant}/events/bulk":        {run, Sized},
	"POST /api/v1/tenants/{tenant}/events/replay":      {run, Expensive},
	"POST /api/v1/tenants/{tenant}/events/cancel":      {run, Expensive},
	"GET /api/v1/tenants/{tenant}/events/keys":         {inspect, Expensive},
	"GET /api/v1/tenants/{tenant}/events/{event}/data": {inspect, Expensive},
	"GET /api/v1/events/{event}":                       {inspect, Expensive},
	"GET /api/v1/events/{event}/data":                  {inspect, Expensive},

	"GET /api/v1/stable/tenants/{tenant}/events":              {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/events/keys":         {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/events/{event}":      {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/filters":             {inspect, Expensive},
	"POST /api/v1/stable/tenants/{tenant}/filters":            {run, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/filters/{filter}":    {inspect, Cheap},
	"PATCH /api/v1/stable/tenants/{tenant}/filters/{filter}":  {run, Expensive},
	"DELETE /api/v1/stable/tenants/{tenant}/filters/{filter}": {run, Cheap},
	"POST /api/v1/stable/tenants/{tenant}/cel/debug":          {run, Expensive},

	"GET /api/v1/stable/tenants/{tenant}/streams/topics":    {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/streams/payloads":  {inspect, Cheap}, // sends stored bytes without encoding them
	"POST /api/v1/stable/tenants/{tenant}/streams/payloads": {work | run, Sized},

	"GET /api/v1/stable/tenants/{tenant}/webhooks":              {inspect, Expensive},
	"POST /api/v1/stable/tenants/{tenant}/webhooks":             {run, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/webhooks/{webhook}":    {inspect, Cheap},
	"PATCH /api/v1/stable/tenants/{tenant}/webhooks/{webhook}":  {run, Expensive},
	"DELETE /api/v1/stable/tenants/{tenant}/webhooks/{webhook}": {run, Cheap},
	// Requests to webhooks have no token. The node verifies a signature of the whole body or other credentials, as the
	// webhook demands, and evaluates expressions on the body.
	"POST /api/v1/stable/tenants/{tenant}/webhooks/{webhook}": {Open, Expensive},

	"GET /api/v1/stable/tasks/{task}":                           {inspect, Expensive},
	"GET /api/v1/stable/tasks/{task}/logs":                      {inspect, Expensive},
	"GET /api/v1/stable/tasks/{task}/task-events":               {inspect, Expensive},
	"POST /api/v1/stable/tenants/{tenant}/tasks/cancel":         {run, Expensive}, // searches all runs for those that match a filter
	"GET /api/v1/stable/durable-tasks/{task}":                   {inspect, Expensive},
	"GET /api/v1/stable/tenants/{tenant}/durable-tasks/{task}":  {inspect, Expensive},
	"POST /api/v1/stable/tenants/{tenant}/durable-tasks/branch": {run, Cheap},
	"POST /api/v1/stable/tasks/{task}/restore":                  {run, Cheap},
	"POST /api/v1/stable/tenants/{tenant}/tasks/retry":          {run, Expensive},
	"POST /api/v1/stable/tenants/{tenant}/tasks/replay":         {run, Expensive}, // searches all runs for those that match a filter
	"GET /api/v1/stable/tenants/{tenant}/task-metrics":          {inspect, Expensive},
}

// messageCosts has a row for each kind of message that clients can send again and again in a gRPC stream. A kind is the
// name of a message, or the name of a field if the message is a choice between fields. The row of the stream in policy
// applies to its start and to its responses. A test compares this table with the streams.
var messageCosts = map[string]Cost{ //nolint:gochecknoglobals // a table that is never changed
	"v1.DurableTaskRequest.register_worker":  Cheap,
	"v1.DurableTaskRequest.worker_status":    Sized,
	"v1.DurableTaskRequest.wait_for":         Sized, // compiles the expressions of the conditions
	"v1.DurableTaskRequest.trigger_runs":     Sized,
	"v1.DurableTaskRequest.memo":             Sized,
	"v1.DurableTaskRequest.complete_memo":    Sized,
	"v1.DurableTaskRequest.evict_invocation": Sized,
	"v1.ListenForDurableEventRequest":        Cheap,
	"SubscribeToWorkflowRunsRequest":         Cheap,
	"limpet.v1.StreamCallsRequest":           Cheap,
	"limpet.v1.TunnelData":                   Cheap, // its bytes are only copied
	"limpet.v1.UploadSnapshotRequest":        Sized,
}

// CostOfMessage returns the cost class of a kind of message in a stream. Kinds without a row are expensive.
func CostOfMessage(kind string) Cost {
	if c, ok := messageCosts[kind]; ok {
		return c
	}
	return Expensive
}

// MessageKinds returns the sorted kinds of messages that have a cost class.
func MessageKinds() []string { return slices.Sorted(maps.Keys(messageCosts)) }

// RequiredPermissions returns the permissions that a call requires. The call is a gRPC method, written /service/method, or an HTTP
// route, written as its pattern. For a call without a row in the policy, the result allows no role.
func RequiredPermissions(call string) Permissions {
	if r, ok := policy[call]; ok {
		return r.need
	}
	return noRole
}

// CostOf returns the cost class of a call, which is written as for [RequiredPermissions]. Calls without a row are expensive.
func CostOf(call string) Cost {
	if r, ok := policy[call]; ok {
		return r.cost
	}
	return Expensive
}

// Calls iterates over all rows of the policy, ordered by call.
func Calls() iter.Seq2[string, Permissions] {
	return func(yield func(string, Permissions) bool) {
		for _, call := range slices.Sorted(maps.Keys(policy)) {
			if !yield(call, policy[call].need) {
				return
			}
		}
	}
}

// Roles returns all roles, ordered by the number of their permissions.
func Roles() []Role {
	return []Role{RoleWorker, RoleRead, RoleClient, RoleSDK, RoleOperate, RoleAdmin}
}

// Valid reports whether the role exists.
func (r Role) Valid() bool { return rolePermissions[r] != 0 }

// May reports whether the role has one of the permissions in need, or the call is open to everyone.
func (r Role) May(need Permissions) bool { return need == Open || rolePermissions[r]&need != 0 }

// String lists the roles that may make the call. It returns "any" for [AnyToken], and "none" for [Open].
func (n Permissions) String() string {
	if n == Open {
		return "none"
	}
	if n == AnyToken {
		return "any"
	}
	return strings.Join(n.roles(), " or ")
}

func (n Permissions) roles() (out []string) {
	for _, d := range permissionRoles {
		if n&d.Permissions != 0 {
			out = append(out, string(d.role))
		}
	}
	return out
}

// Reads reports whether calls that require these permissions are read-only.
func (n Permissions) Reads() bool { return n == inspect }

// Operates reports whether the caller acts as an operator. The audit log records what operators do to runs and workers.
func (c *Claims) Operates() bool { return c.Role.May(operate) }

// Require returns an error of kind [Forbidden] if the token may not make calls that require the given permissions. The
// error depends only on the role and these permissions, so it reveals nothing about the objects of the call.
func (c *Claims) Require(need Permissions) error {
	if c.Role.May(need) {
		return nil
	}
	enough := need.roles()
	if len(enough) == 0 {
		return &Error{Kind: Forbidden, Text: "no role is allowed to make this call in this version"}
	}
	text := fmt.Sprintf("this token has the role %s, but the call needs %s; create a token with `limpet token create --role %s`", c.Role, need, enough[0])
	if RoleSDK.May(need) && (c.Role == RoleWorker || c.Role == RoleClient) {
		text += ", or with `--role sdk` for a program that both executes tasks and starts runs"
	}
	return &Error{Kind: Forbidden, Text: text}
}

// RoleNames lists the roles for error messages.
func RoleNames() string { return choice.Or(Roles()) }
