package rest

// route is an API call that needs a token.
type route struct {
	pattern string // method and path, in the syntax of [net/http.ServeMux]
	handler handler
}

// webhookPath is the path of a webhook. Operators manage the webhook under this path, and other services send their
// requests to it.
const webhookPath = "/api/v1/stable/tenants/{tenant}/webhooks/{webhook}"

// routes returns the calls that need a token. api/openapi.yaml describes each of them.
func (s *server) routes() []route {
	const (
		tenant = "/api/v1/tenants/{tenant}"
		stable = "/api/v1/stable"
		inside = stable + "/tenants/{tenant}"
	)
	return append(s.eventRoutes(tenant, inside), []route{
		{"GET /api/v1/cluster", s.getCluster},
		{"GET /api/v1/cluster/tenants", s.listTenants},
		{"POST /api/v1/cluster/tenants", s.createTenant},
		{"PATCH /api/v1/cluster/tenants/{name}", s.patchTenant},
		{"DELETE /api/v1/cluster/tenants/{name}", s.deleteTenant},
		{"GET " + tenant, s.getTenant},

		{"POST /api/v1/call/{workflow}", s.callWorkflow},
		{"POST /api/v1/call/{class}/{key}/{method}", s.callMethod},
		{"GET " + callsPath + "{run}", s.getCall},
		{"DELETE " + callsPath + "{run}", s.cancelCall},
		{listCallsRoute, s.listCalls},
		{"GET " + statePath + "{class}/{key}", s.getState},
		{"GET " + statePath + "{class}", s.listStates},
		{watchRoute, s.watchKey},
		{"POST /api/v1/tickets", s.createTicket},
		{"POST /api/v1/urls", s.createURL},
		{"GET /api/v1/nodes", s.listNodeAddresses},

		{"GET " + tenant + "/worker", s.listWorkers},
		{"GET /api/v1/workers/{worker}", s.getWorker},
		{"PATCH /api/v1/workers/{worker}", s.patchWorker},
		{"GET /api/v1/workers/{worker}/drain", s.getDrainState},
		{"POST /api/v1/workers/{worker}/drain", s.drainWorker},
		{"POST /api/v1/workers/{worker}/resume", s.resumeWorker},
		{"POST /api/v1/workers/{worker}/hand-over", s.handOver},
		{"POST /api/v1/workers/{worker}/stale-keys", s.findStaleKeys},

		{"GET " + tenant + "/workflows", s.listWorkflows},
		{"GET /api/v1/workflows/{workflow}", s.getWorkflow},
		{"PATCH /api/v1/workflows/{workflow}", s.patchWorkflow},
		{"DELETE /api/v1/workflows/{workflow}", s.deleteWorkflow},
		{"GET /api/v1/workflows/{workflow}/versions", s.getVersion},
		{"GET /api/v1/workflows/{workflow}/metrics", s.getWorkflowMetrics},

		{"GET " + tenant + "/task-stats", s.getTaskStats},
		{"GET " + tenant + "/queue-metrics", s.getQueueMetrics},
		{"GET " + tenant + "/step-run-queue-metrics", s.getQueueLengths},
		{"GET " + tenant + "/prometheus-metrics", s.getTenantMetrics},

		{"GET " + tenant + "/rate-limits", s.listRateLimits},
		{"DELETE " + tenant + "/rate-limits", s.deleteRateLimit},

		{"GET " + inside + "/streams/topics", s.listTopics},
		{"GET " + inside + payloadsPath, s.getPayload},
		{"POST " + inside + payloadsPath, s.uploadPayload},

		{"POST " + tenant + "/workflows/{workflow}/crons", s.createCron},
		{"GET " + tenant + "/workflows/crons", s.listCrons},
		{"GET " + tenant + "/workflows/crons/{schedule}", s.getCron},
		{"PATCH " + tenant + "/workflows/crons/{schedule}", s.patchCron},
		{"DELETE " + tenant + "/workflows/crons/{schedule}", s.deleteCron},
		{"POST " + tenant + "/workflows/{workflow}/scheduled", s.createOneTimeSchedule},
		{"GET " + tenant + "/workflows/scheduled", s.listOneTimeSchedules},
		{"GET " + tenant + "/workflows/scheduled/{schedule}", s.getOneTimeSchedule},
		{"PATCH " + tenant + "/workflows/scheduled/{schedule}", s.patchOneTimeSchedule},
		{"DELETE " + tenant + "/workflows/scheduled/{schedule}", s.deleteOneTimeSchedule},
		{"POST " + tenant + "/workflows/scheduled/bulk-delete", s.deleteOneTimeSchedules},
		{"POST " + tenant + "/workflows/scheduled/bulk-update", s.updateOneTimeSchedules},
		// This route accepts crons and one-time schedules; see startScheduledRunNow.
		{"POST " + tenant + "/workflows/{workflow}/{schedule}", s.startScheduledRunNow},

		{"GET " + inside + "/workflow-runs", s.listRuns},
		{"GET " + inside + "/workflow-runs/external-ids", s.listRunIDs},
		{"GET " + inside + "/workflow-runs/count", s.countRuns},
		{"POST " + inside + "/workflow-runs/trigger", s.trigger},
		{"GET " + stable + "/workflow-runs/{run}", s.getRun},
		{"GET " + stable + "/workflow-runs/{run}/status", s.getRunStatus},
		{"GET " + stable + "/workflow-runs/{run}/task-events", s.listRunEvents},
		{"GET " + tenant + "/workflow-runs/{run}/shape", s.getRunV0},
		{"DELETE " + stable + "/workflow-runs/{run}/idempotency-key", s.releaseIdempotencyKey},
		{"POST " + stable + "/workflow-runs/{run}/pin/release", s.releasePin},
		{"POST " + stable + "/workflow-runs/{run}/pin/move", s.movePin},
		{"GET " + tenant + "/audit", s.listAuditLog},
		{"GET " + tenant + "/explain/{id}", s.explain},

		{"GET " + stable + "/tasks/{task}", s.getTask},
		{"GET " + stable + "/tasks/{task}/logs", s.listLogs},
		{"GET " + stable + "/tasks/{task}/task-events", s.listTaskEvents},
		{"POST " + stable + "/tasks/{task}/restore", s.restoreTask},
		{"POST " + inside + "/durable-tasks/branch", s.branchTask},
		{"GET " + inside + "/durable-tasks/{task}", s.listSteps},
		{"GET " + stable + "/durable-tasks/{task}", s.listSteps}, // path of older SDKs
		{"POST " + inside + "/tasks/cancel", s.cancelTasks},
		{"POST " + inside + "/tasks/replay", s.replayTasks},
		{"POST " + inside + "/tasks/retry", s.retryRuns},
		{"GET " + inside + "/task-metrics", s.getTaskMetrics},
	}...)
}

// eventRoutes returns the routes for events, event filters and webhooks.
func (s *server) eventRoutes(tenant, inside string) []route {
	return []route{
		{"GET " + tenant + "/events", s.listEventsV0},
		{"POST " + tenant + "/events", s.createEventV0},
		{"POST " + tenant + "/events/bulk", s.createEventsV0},
		{"POST " + tenant + "/events/replay", s.replayEventsV0},
		{"POST " + tenant + "/events/cancel", s.cancelEventsV0},
		{"GET " + tenant + "/events/keys", s.listEventKeys},
		{"GET " + tenant + "/events/{event}/data", s.getEventData},
		{"GET /api/v1/events/{event}", s.getEventV0},
		{"GET /api/v1/events/{event}/data", s.getEventData},
		{"GET " + inside + "/events", s.listStoredEvents},
		{"GET " + inside + "/events/keys", s.listEventKeys},
		{"GET " + inside + "/events/{event}", s.getEvent},
		{"GET " + inside + "/filters", s.listFilters},
		{"POST " + inside + "/filters", s.createFilter},
		{"GET " + inside + "/filters/{filter}", s.getFilter},
		{"PATCH " + inside + "/filters/{filter}", s.patchFilter},
		{"DELETE " + inside + "/filters/{filter}", s.deleteFilter},
		{"POST " + inside + "/cel/debug", s.debugExpression},
		{"GET " + inside + "/webhooks", s.listWebhooks},
		{"POST " + inside + "/webhooks", s.createWebhook},
		{"GET " + webhookPath, s.getWebhook},
		{"PATCH " + webhookPath, s.patchWebhook},
		{"DELETE " + webhookPath, s.deleteWebhook},
	}
}
