# The routes that a node serves under /api/v1: for classes, for the workers,
# workflows and runs of the published SDKs' HTTP clients, and for operators.
#
# Every one needs a token in "Authorization: Bearer". A test compares this file
# with the routes of package transport/rest and with the answers in its tests.
openapi: 3.0.3
info:
  title: Limpet
  version: "1"
  description: >-
    Limpet sends work to the worker that has its state. With this API, programs
    call classes by key, start sticky workflows, and manage the cluster.
    Any node answers any call. Reads come from the state of the node that is
    asked; it says 404 only after it has made sure that its state is current.
    Writes are answered once they are committed. A node without a leader says
    503 after a wait, with Retry-After. A call that is repeated with the same
    header limpet-request-id, a UUID, is done once. If a request has a member or a
    parameter without effect, and the call doesn't refuse it, the answer has the
    header limpet-warning. An answer with fixed members then also has the member
    "warnings", a list of the same texts.
  license:
    name: See the file LICENSE
    url: https://github.com/limpet-dev/limpet
servers:
  - url: /
security:
  - token: []
tags:
  - {name: cluster, description: The nodes}
  - {name: tenant, description: The tenant of the token}
  - {name: calls, description: "Start a run, and get its result or its streamed output in the same request"}
  - {name: workers, description: Long-lived processes that execute tasks}
  - {name: workflows, description: Definitions}
  - {name: runs, description: Executions of workflows}
  - {name: tasks, description: Executions of tasks}
  - {name: events, description: "What clients tell of, and filters on that"}
  - {name: topics, description: Stored sequences of messages}

paths:
  /api/v1/cluster:
    get:
      operationId: getCluster
      tags: [cluster]
      summary: Asks every node for its state.
      responses:
        "200":
          description: What the nodes say.
          content: {application/json: {schema: {$ref: "#/components/schemas/Cluster"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/call/{workflow}:
    parameters: [{$ref: "#/components/parameters/workflowName"}]
    post:
      operationId: callWorkflow
      tags: [calls]
      summary: Starts a run of a workflow, and waits for its result.
      parameters:
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/callMetadata"}
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {$ref: "#/components/parameters/idempotencyTTL"}
        - {$ref: "#/components/parameters/lastEventID"}
      requestBody:
        description: The input of the run. An empty body means an empty object.
        content: {application/json: {schema: {type: object, additionalProperties: true}}}
      responses:
        "200":
          description: The run has completed. If Accept prefers text/event-stream, the status is 200 for every run.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Call"}}
            text/event-stream: {schema: {$ref: "#/components/schemas/CallEvents"}}
        "202": {$ref: "#/components/responses/UnfinishedCall"}
        "204": {$ref: "#/components/responses/EndedStream"}
        "410": {$ref: "#/components/responses/UnrecordedCall"}
        "422": {$ref: "#/components/responses/FailedCall"}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/call/{class}/{key}/{method}:
    parameters:
      - {name: class, in: path, required: true, description: "The name of a stateful class, without regard to case.", schema: {type: string}}
      - {name: key, in: path, required: true, description: "The key, with up to 256 bytes.", schema: {type: string}}
      - {name: method, in: path, required: true, description: "The name of a method, without regard to case.", schema: {type: string}}
    post:
      operationId: callMethod
      tags: [calls]
      summary: Calls a method of a stateful class for one key, and waits for its result.
      parameters:
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/callMetadata"}
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {$ref: "#/components/parameters/idempotencyTTL"}
        - {$ref: "#/components/parameters/lastEventID"}
      requestBody:
        description: The argument of the method, which can be any JSON value. An empty body means no argument.
        content: {application/json: {schema: {}}}
      responses:
        "200":
          description: The run has completed. If Accept prefers text/event-stream, the status is 200 for every run.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Call"}}
            text/event-stream: {schema: {$ref: "#/components/schemas/CallEvents"}}
        "202": {$ref: "#/components/responses/UnfinishedCall"}
        "204": {$ref: "#/components/responses/EndedStream"}
        "410": {$ref: "#/components/responses/UnrecordedCall"}
        "422": {$ref: "#/components/responses/FailedCall"}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/port/{class}/{key}/{port}/{path}:
    summary: Forwards a request or a WebSocket to a port of a key's instance, and loads the instance if necessary.
    description: >-
      This route accepts any method, and a body of any size. The server gets the path behind the port's name and the query
      unchanged, and the caller gets the server's answer. So the route lists no operations. It needs the role client.
      The server doesn't get the token or cookies. Its answer can't set cookies, and can't run as a page or a script.
      Errors of Limpet have the usual form and the header Limpet-Error: REFUSED, NOT_FOUND (404), TOO_MANY (429 or 503),
      UNAVAILABLE (503, for example after 60 s without an instance), LOAD_FAILED, SERVER_FAILED and CUT (502), or CANCELLED.
      After the last three, the server may have acted on the request. Except for REFUSED, they also have the member error.
    parameters:
      - {name: class, in: path, required: true, description: "The name of a class with ports, without regard to case.", schema: {type: string}}
      - {name: key, in: path, required: true, description: "The key, with up to 256 bytes.", schema: {type: string}}
      - {name: port, in: path, required: true, description: "The name of the port, as the class spells it.", schema: {type: string}}
      - {name: path, in: path, required: true, description: "The server's path without its first slash. It can be empty, or contain slashes.", schema: {type: string}}

  /api/v1/calls/{run}:
    parameters: [{$ref: "#/components/parameters/run"}]
    get:
      operationId: getCall
      tags: [calls]
      summary: Waits for the result of any run, or streams its output.
      parameters:
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/lastEventID"}
        - {name: attempt, in: query, description: "For a stream, omit the text of the attempts that are already over.", schema: {type: string, enum: [latest]}}
      responses:
        "200":
          description: The run has completed. If Accept prefers text/event-stream, the status is 200 for every run.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Call"}}
            text/event-stream: {schema: {$ref: "#/components/schemas/CallEvents"}}
        "202": {$ref: "#/components/responses/UnfinishedCall"}
        "204": {$ref: "#/components/responses/EndedStream"}
        "410": {$ref: "#/components/responses/UnrecordedCall"}
        "422": {$ref: "#/components/responses/FailedCall"}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: cancelCall
      tags: [calls]
      summary: Cancels a run, unless it has ended.
      responses:
        "200":
          description: The state of the run afterwards.
          content: {application/json: {schema: {$ref: "#/components/schemas/Call"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/calls/{class}/{key}:
    parameters:
      - {name: class, in: path, required: true, description: "The name of a class, with its namespace.", schema: {type: string}}
      - {name: key, in: path, required: true, description: "The key, with up to 256 bytes.", schema: {type: string}}
    get:
      operationId: listCalls
      tags: [calls]
      summary: Lists the calls of a key that run or wait, the oldest first. A ticket gets only its user's calls of its methods, without arguments.
      parameters:
        - {name: after, in: query, description: The member next of the previous page., schema: {type: string}}
      responses:
        "200":
          description: One page. It is the last one if it has no member next.
          content: {application/json: {schema: {$ref: "#/components/schemas/KeyCalls"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/state/{class}/{key}:
    parameters:
      - {name: class, in: path, required: true, description: "The name of a stored class, with its namespace.", schema: {type: string}}
      - {name: key, in: path, required: true, description: "The key, with up to 256 bytes.", schema: {type: string}}
    get:
      operationId: getState
      tags: [calls]
      summary: Reads the state and the timers of a key, without a worker. The status is 404 if nothing is stored.
      parameters:
        - {name: list, in: query, description: Return a page of this stored list of the key. A list that isn't stored is empty., schema: {type: string}}
        - {name: start, in: query, description: "With list, the position of the first item.", schema: {type: integer, minimum: 0, default: 0}}
        - {name: last, in: query, description: "With list, return this many of the latest items, as far as they fit into a page. It replaces start and limit.", schema: {type: integer, minimum: 1, maximum: 1000}}
        - {name: limit, in: query, description: "With list, the maximum number of items.", schema: {type: integer, minimum: 1, maximum: 1000, default: 100}}
      responses:
        "200":
          description: The data of the key, with all earlier commits.
          content: {application/json: {schema: {oneOf: [{$ref: "#/components/schemas/StoredKey"}, {$ref: "#/components/schemas/ListPage"}]}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/state/{class}:
    parameters:
      - {name: class, in: path, required: true, description: "The name of a stored class, with its namespace.", schema: {type: string}}
    get:
      operationId: listStates
      tags: [calls]
      summary: Lists the stored keys of a class, ordered by their bytes, or reads one key.
      parameters:
        - {name: prefix, in: query, description: Only keys that begin with this text., schema: {type: string}}
        - {name: after, in: query, description: The member next of the previous page., schema: {type: string}}
        - {name: limit, in: query, description: A page also ends after about 2 MiB., schema: {type: integer, minimum: 1, maximum: 1000, default: 100}}
        - {name: values, in: query, description: Include the states and the arguments of timers., schema: {type: boolean, default: false}}
        - {name: key, in: query, description: 'Answer as getState does. A path can''t have the keys ".", ".." and "/".', schema: {type: string}}
        - {name: list, in: query, description: Return a page of this stored list of the key. A list that isn't stored is empty., schema: {type: string}}
        - {name: start, in: query, description: "With list, the position of the first item.", schema: {type: integer, minimum: 0, default: 0}}
        - {name: last, in: query, description: "With list, return this many of the latest items, as far as they fit into a page. It replaces start and limit.", schema: {type: integer, minimum: 1, maximum: 1000}}
      responses:
        "200":
          description: A page, or the key in the parameter key.
          content:
            application/json:
              schema: {oneOf: [{$ref: "#/components/schemas/StoredKeyList"}, {$ref: "#/components/schemas/StoredKey"}, {$ref: "#/components/schemas/ListPage"}]}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/watch/{class}/{key}:
    parameters:
      - {name: class, in: path, required: true, description: "The name of a stored class, with its namespace.", schema: {type: string}}
      - {name: key, in: path, required: true, description: "The key, with up to 256 bytes.", schema: {type: string}}
    get:
      operationId: watchKey
      tags: [calls]
      summary: Streams the events and the running calls of a key, without a worker.
      parameters:
        - {name: after, in: query, description: "The cursor of an event or a state. Without it, the events begin now.", schema: {type: string}}
        - {name: text, in: query, description: Include the chunks of running calls., schema: {type: boolean, default: false}}
        - {name: Last-Event-ID, in: header, description: A cursor that replaces the parameter after., schema: {type: string}}
      responses:
        "200":
          description: A stream without an end of its own. If it ends, continue with the last ID at any node.
          content: {text/event-stream: {schema: {$ref: "#/components/schemas/KeyEvents"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tickets:
    post:
      operationId: createTicket
      tags: [calls]
      summary: Signs a ticket for a browser. The status is 409 if the node has no port for browsers.
      description: >-
        The ticket replaces the token at the port for browsers, which serves only callMethod, listCalls, getCall,
        cancelCall, watchKey and the ports of keys. With GET, the parameter ticket can replace the header Authorization.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [class, key, user]
              properties:
                class: {type: string, description: With its namespace.}
                key: {type: string}
                user: {type: string, description: "The user's name or ID, with up to 256 bytes. Methods can read it."}
                methods: {type: array, maxItems: 32, items: {type: string}, description: "The methods that the user can call, and whose text the user can see."}
                watch: {type: boolean, default: false, description: "A ticket needs this, a method or a port."}
                ports: {type: array, maxItems: 8, items: {type: string}, description: The ports of the key that the user can reach under /api/v1/port/.}
                ttl: {type: string, default: 10m, description: From 1s to 1h. A ticket never outlives the token.}
                requests_per_second: {type: integer, minimum: 0, maximum: 1000, default: 10, description: "For this user and key, at each node. Requests to ports don't count. 0 means the default."}
                max_argument_bytes: {type: integer, minimum: 0, maximum: 1048576, default: 65536, description: 0 means the default.}
      responses:
        "200":
          description: The ticket. Nothing is stored.
          content:
            application/json:
              schema:
                type: object
                required: [ticket, url, expires_at]
                properties:
                  ticket: {type: string}
                  url: {type: string, description: The address of the port for browsers.}
                  expires_at: {type: string, format: date-time}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/urls:
    post:
      operationId: createUrl
      tags: [calls]
      summary: Returns the address at which a browser opens a port of a key as a page. The status is 409 without the setting port-domain.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [class, key, port, user]
              properties:
                class: {type: string, description: With its namespace.}
                key: {type: string}
                port: {type: string, description: The name of the port.}
                user: {type: string, description: "The user's name or ID, with up to 256 bytes. The server gets it in the header Limpet-User."}
                ttl: {type: string, default: 12h, description: From 1s to 168h. A URL never outlives the token.}
      responses:
        "200":
          description: The address. Nothing is stored.
          content:
            application/json:
              schema:
                type: object
                required: [url, expires_at]
                properties:
                  url: {type: string, description: "Its parameter limpet-ticket opens only this port, and works with any path."}
                  expires_at: {type: string, format: date-time}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/nodes:
    get:
      operationId: listNodeAddresses
      tags: [calls]
      summary: Lists the gRPC addresses of the nodes, for libraries.
      responses:
        "200":
          description: The addresses, as host:port.
          content:
            application/json:
              schema:
                type: object
                required: [grpc]
                properties:
                  grpc: {type: array, items: {type: string}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/cluster/tenants:
    get:
      operationId: listTenants
      tags: [cluster]
      summary: Lists all tenants; needs a token of role admin, of the tenant that the cluster was founded with.
      responses:
        "200":
          description: The tenants in the order in which they were made.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClusterTenantList"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createTenant
      tags: [cluster]
      summary: Makes a tenant; needs a token as for the list.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/PutTenant"}}}
      responses:
        "200":
          description: The new tenant.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClusterTenant"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/cluster/tenants/{name}:
    parameters:
      - {name: name, in: path, required: true, description: A tenant's name or id., schema: {type: string}}
    patch:
      operationId: updateTenant
      tags: [cluster]
      summary: Changes a tenant's name or limits; needs a token as for the list.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/PutTenant"}}}
      responses:
        "200":
          description: The tenant as it is then.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClusterTenant"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteTenant
      tags: [cluster]
      summary: Forgets a tenant with its workflows, workers and tokens; needs a token as for the list.
      parameters:
        - name: cancelRuns
          in: query
          description: Cancel its runs that have not ended. Without it the call is refused while there are any.
          schema: {type: boolean}
      responses:
        "200":
          description: The tenant as it was.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClusterTenant"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: getTenant
      tags: [tenant]
      summary: Describes the tenant.
      responses:
        "200":
          description: The tenant.
          content: {application/json: {schema: {$ref: "#/components/schemas/Tenant"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/worker:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listWorkers
      tags: [workers]
      summary: Lists the workers of the tenant. Those with a live lease come first.
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 10000}}
        - {$ref: "#/components/parameters/offset"}
        - {name: statuses, in: query, description: Only workers with one of these statuses., schema: {type: array, items: {type: string, enum: [ACTIVE, INACTIVE, PAUSED]}}}
        - {name: labels, in: query, description: "Only workers with all these labels, each as key:value.", schema: {type: array, items: {type: string}}}
      responses:
        "200":
          description: The workers.
          content: {application/json: {schema: {$ref: "#/components/schemas/WorkerList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workers/{worker}:
    parameters: [{$ref: "#/components/parameters/worker"}]
    get:
      operationId: getWorker
      tags: [workers]
      summary: Describes a worker.
      responses:
        "200":
          description: The worker.
          content: {application/json: {schema: {$ref: "#/components/schemas/Worker"}}}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: updateWorker
      tags: [workers]
      summary: Pauses a worker, or lets it go on.
      description: A draining worker is not let go on; that is answered with 409.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateWorker"}}}
      responses:
        "200":
          description: The worker as it is now.
          content: {application/json: {schema: {$ref: "#/components/schemas/Worker"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workers/{worker}/drain:
    parameters: [{$ref: "#/components/parameters/worker"}]
    get:
      operationId: getDrain
      tags: [workers]
      summary: Says how far the drain of a worker is, and what it waits for.
      responses:
        "200":
          description: The drain. Of a worker that does not drain only the mode says something.
          content: {application/json: {schema: {$ref: "#/components/schemas/Drain"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: drainWorker
      tags: [workers]
      summary: Gives a worker nothing new and lets it finish; needs a token of role operate or admin.
      description: >-
        SOFT pins move at once, HARD ones stay. Called again it may only bring the deadline nearer.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/DrainWorker"}}}
      responses:
        "200":
          description: What the worker still holds.
          content: {application/json: {schema: {$ref: "#/components/schemas/Drain"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workers/{worker}/hand-over:
    parameters: [{$ref: "#/components/parameters/worker"}]
    post:
      operationId: handOverKeys
      tags: [workers]
      summary: Drains the calling worker before it stops, so that free runs save its sticky keys.
      description: >-
        Only the worker's own process can make this call. Repeat it until `drained` is true. A drain that is going on keeps its deadline,
        but hands over all keys from now on. If the worker has keys and isn't connected, the drain starts with the first call after it has connected.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/HandOver"}}}
      responses:
        "200":
          description: The progress of the drain.
          content: {application/json: {schema: {$ref: "#/components/schemas/Drain"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workers/{worker}/stale-keys:
    parameters: [{$ref: "#/components/parameters/worker"}]
    post:
      operationId: findStaleKeys
      tags: [workers]
      summary: Returns the sticky keys of the request that the calling worker no longer has with the given fence.
      description: >-
        Only the worker's own process can make this call. A worker that was lost gets no free runs, so it asks which state it can drop.
        A node that can't confirm that it is up to date answers with 503.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/FencedKeys"}}}
      responses:
        "200":
          description: The stale keys, in the order of the request.
          content: {application/json: {schema: {$ref: "#/components/schemas/FencedKeys"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workers/{worker}/resume:
    parameters: [{$ref: "#/components/parameters/worker"}]
    post:
      operationId: resumeWorker
      tags: [workers]
      summary: Makes a paused or draining worker active again; needs a token of role operate or admin.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ResumeWorker"}}}
      responses:
        "200":
          description: The worker's mode.
          content: {application/json: {schema: {$ref: "#/components/schemas/Drain"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listWorkflows
      tags: [workflows]
      summary: Lists workflows, or looks one up by its name.
      parameters:
        - name: name
          in: query
          description: The whole name, without regard to case. At most one workflow has it.
          schema: {type: string}
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The workflows.
          content: {application/json: {schema: {$ref: "#/components/schemas/WorkflowList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workflows/{workflow}:
    parameters: [{$ref: "#/components/parameters/workflow"}]
    get:
      operationId: getWorkflow
      tags: [workflows]
      summary: Describes a workflow.
      responses:
        "200":
          description: The workflow.
          content: {application/json: {schema: {$ref: "#/components/schemas/Workflow"}}}
        default: {$ref: "#/components/responses/Error"}

    patch:
      operationId: updateWorkflow
      tags: [workflows]
      summary: Pauses or unpauses a workflow, or sets what happens to its HARD runs when their worker is lost.
      description: >-
        While a workflow is paused, its queued tasks aren't started, and have no schedule timeout. Running tasks continue. To change the
        settings of a pause, pause the workflow again. To change `onLost`, a token of the role operate or admin is needed.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateWorkflow"}}}
      responses:
        "200":
          description: The workflow as it is now.
          content: {application/json: {schema: {$ref: "#/components/schemas/Workflow"}}}
        default: {$ref: "#/components/responses/Error"}

    delete:
      operationId: deleteWorkflow
      tags: [workflows]
      summary: Deletes a workflow with its schedules and filters.
      description: >-
        Runs that have started continue. Tasks that wait because the workflow is paused are cancelled. A worker registers the workflow again
        only when it starts. This call needs a token of the role operate or admin.
      parameters:
        - name: force
          in: query
          description: With false, the call is refused while a live worker has registered tasks of the workflow.
          schema: {type: boolean, default: true}
      responses:
        "200":
          description: The workflow is gone. The Go SDK takes 204 for an error.
          content: {application/json: {schema: {type: object}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workflows/{workflow}/versions:
    parameters: [{$ref: "#/components/parameters/workflow"}]
    get:
      operationId: getWorkflowVersion
      tags: [workflows]
      summary: Describes one version of a workflow.
      parameters:
        - name: version
          in: query
          description: The version's id; the latest version if it is left out.
          schema: {$ref: "#/components/schemas/ID"}
      responses:
        "200":
          description: The version.
          content: {application/json: {schema: {$ref: "#/components/schemas/WorkflowVersion"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/workflows/{workflow}/metrics:
    parameters: [{$ref: "#/components/parameters/workflow"}]
    get:
      operationId: getWorkflowMetrics
      tags: [workflows]
      summary: Counts unfinished runs by the keys of the workflow's concurrency limits.
      parameters:
        - name: groupKey
          in: query
          description: The key whose runs are counted.
          schema: {type: string}
      responses:
        "200":
          description: The numbers.
          content: {application/json: {schema: {$ref: "#/components/schemas/WorkflowMetrics"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/task-stats:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: getTaskStats
      tags: [tasks]
      summary: Counts queued and running tasks by their names, and by the keys of concurrency limits.
      parameters:
        - name: taskNames
          in: query
          description: Names that are in the answer even if no such task is queued or running, separated by commas. Autoscalers need them.
          schema: {type: array, maxItems: 1000, items: {type: string}}
      responses:
        "200":
          description: An entry for each task name.
          content:
            application/json:
              schema: {type: object, additionalProperties: {$ref: "#/components/schemas/TaskStat"}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/queue-metrics:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: getQueueMetrics
      tags: [tasks]
      summary: Counts unfinished tasks by workflow, and queued tasks by action.
      parameters:
        - name: workflows
          in: query
          description: IDs of workflows. Only their tasks are counted.
          schema: {type: array, items: {$ref: "#/components/schemas/ID"}}
        - name: additionalMetadata
          in: query
          description: Metadata of runs as `key:value`. Only the tasks of runs with all of these entries are counted.
          schema: {type: array, items: {type: string}}
      responses:
        "200":
          description: The numbers.
          content: {application/json: {schema: {$ref: "#/components/schemas/QueueMetrics"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/step-run-queue-metrics:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: getQueueLengths
      tags: [tasks]
      summary: Counts queued tasks by action.
      responses:
        "200":
          description: The numbers.
          content:
            application/json:
              schema:
                type: object
                required: [queues]
                properties:
                  queues: {type: object, additionalProperties: {type: integer}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/prometheus-metrics:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: getTenantMetrics
      tags: [tasks]
      summary: Returns metrics of the tenant in the text format of Prometheus.
      description: Runs, workers, slots, pins and the queue of the tenant. The metrics have the same names as in `/metrics`.
      responses:
        "200":
          description: The metrics.
          content: {text/plain: {schema: {type: string}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/workflow-runs:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listRuns
      tags: [runs]
      summary: Lists runs, or task runs, newest run first.
      parameters:
        - {$ref: "#/components/parameters/since"}
        - {$ref: "#/components/parameters/until"}
        - {$ref: "#/components/parameters/statuses"}
        - {$ref: "#/components/parameters/workflowIDs"}
        - {$ref: "#/components/parameters/metadata"}
        - {$ref: "#/components/parameters/metadataOperator"}
        - {$ref: "#/components/parameters/parentTask"}
        - {$ref: "#/components/parameters/event"}
        - {$ref: "#/components/parameters/idempotencyKeys"}
        - {$ref: "#/components/parameters/runningFilter"}
        - name: worker_id
          in: query
          description: Only what this worker has, or had last.
          schema: {$ref: "#/components/schemas/ID"}
        - name: only_tasks
          in: query
          description: One row for each task run, and states are those of task runs.
          schema: {type: boolean, default: false}
        - name: include_payloads
          in: query
          description: With inputs and outputs; without, they are empty objects.
          schema: {type: boolean, default: true}
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The rows that were asked for.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskSummaryList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/workflow-runs/external-ids:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listRunIDs
      tags: [runs]
      summary: Lists the IDs of all selected runs, including the history, newest first.
      parameters:
        - {$ref: "#/components/parameters/since"}
        - {$ref: "#/components/parameters/until"}
        - {$ref: "#/components/parameters/statuses"}
        - {$ref: "#/components/parameters/workflowIDs"}
        - {$ref: "#/components/parameters/metadata"}
        - {$ref: "#/components/parameters/metadataOperator"}
        - {$ref: "#/components/parameters/parentTask"}
        - {$ref: "#/components/parameters/event"}
        - {$ref: "#/components/parameters/idempotencyKeys"}
        - {$ref: "#/components/parameters/runningFilter"}
      responses:
        "200":
          description: The ids.
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/ID"}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/workflow-runs/count:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: countRuns
      tags: [runs]
      summary: Counts the rows that the list of runs would have.
      parameters:
        - {$ref: "#/components/parameters/since"}
        - {$ref: "#/components/parameters/until"}
        - {$ref: "#/components/parameters/statuses"}
        - {$ref: "#/components/parameters/workflowIDs"}
        - {$ref: "#/components/parameters/metadata"}
        - {$ref: "#/components/parameters/metadataOperator"}
        - {$ref: "#/components/parameters/parentTask"}
        - {$ref: "#/components/parameters/event"}
        - {$ref: "#/components/parameters/idempotencyKeys"}
        - {$ref: "#/components/parameters/runningFilter"}
        - {name: worker_id, in: query, description: Only those that this worker has or had., schema: {$ref: "#/components/schemas/ID"}}
        - {name: only_tasks, in: query, description: Count task runs., schema: {type: boolean, default: false}}
      responses:
        "200":
          description: The number.
          content: {application/json: {schema: {$ref: "#/components/schemas/RunCount"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/{workflow}/crons:
    parameters: [{$ref: "#/components/parameters/tenant"}, {$ref: "#/components/parameters/workflowName"}]
    post:
      operationId: createCron
      tags: [schedules]
      summary: Makes a cron.
      description: >-
        A workflow that is not registered is answered with 400, and so is a cron with the name and the expression of another one. With
        another expression, the cron is created beside the first one, and the answer has a warning.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateCron"}}}
      responses:
        "200":
          description: The cron.
          content: {application/json: {schema: {$ref: "#/components/schemas/Cron"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/rate-limits:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listRateLimits
      tags: [workflows]
      summary: "Lists the rate limits that are set, and those that tasks have declared and whose window runs."
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: search, in: query, description: Only those whose key has this in it., schema: {type: string}}
        - {name: orderByField, in: query, description: By what they are ordered., schema: {type: string, enum: [key, value, limitValue], default: key}}
        - {name: orderByDirection, in: query, description: DESC for the greatest first., schema: {type: string, enum: [ASC, DESC, asc, desc], default: ASC}}
      responses:
        "200":
          description: The rate limits.
          content: {application/json: {schema: {$ref: "#/components/schemas/RateLimitList"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteRateLimit
      tags: [workflows]
      summary: "Deletes a rate limit. Tasks that take units of it wait until there is one again."
      parameters:
        - {name: key, in: query, required: true, description: The key of the rate limit., schema: {type: string}}
      responses:
        "204": {description: It is done.}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/streams/topics:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listTopics
      tags: [topics]
      summary: Lists topics, ordered by namespace and name.
      parameters:
        - {name: limit, in: query, description: Maximum number of rows., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: search, in: query, description: Only topics whose name or namespace contains this text., schema: {type: string}}
      responses:
        "200":
          description: The topics.
          content: {application/json: {schema: {$ref: "#/components/schemas/TopicList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/streams/payloads:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: uploadPayload
      tags: [topics]
      summary: Stores the payload of a large message, of up to 64 MiB. It is deleted if no message uses it within 15 minutes.
      requestBody:
        required: true
        content:
          multipart/form-data:
            schema: {type: object, required: [payload], properties: {payload: {type: string, format: binary}}}
      responses:
        "200":
          description: The reference with which a message is published.
          content: {application/json: {schema: {type: object, required: [ref], properties: {ref: {$ref: "#/components/schemas/ID"}}}}}
        default: {$ref: "#/components/responses/Error"}
    get:
      operationId: getPayload
      tags: [topics]
      summary: Returns an uploaded payload.
      parameters:
        - {name: ref, in: query, required: true, description: The payload_ref of a message., schema: {$ref: "#/components/schemas/ID"}}
      responses:
        "200":
          description: The payload.
          content: {application/octet-stream: {schema: {type: string, format: binary}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/crons:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listCrons
      tags: [schedules]
      summary: "Lists crons, also those that workflows declare."
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: workflowId, in: query, description: Only those of this workflow., schema: {type: string, format: uuid}}
        - {name: workflowName, in: query, description: "The same, by its name.", schema: {type: string}}
        - {name: additionalMetadata, in: query, description: "Only those with this key:value in their metadata; may be given several times.", schema: {type: array, items: {type: string}}}
        - {name: orderByDirection, in: query, description: ASC for the oldest first., schema: {type: string, enum: [ASC, DESC], default: DESC}}
        - {name: cronName, in: query, description: Only those of this name., schema: {type: string}}
        - {name: orderByField, in: query, description: By what they are ordered., schema: {type: string, enum: [createdAt, name], default: createdAt}}
      responses:
        "200":
          description: The crons.
          content: {application/json: {schema: {$ref: "#/components/schemas/CronList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/crons/{schedule}:
    parameters: [{$ref: "#/components/parameters/tenant"}, {$ref: "#/components/parameters/schedule"}]
    get:
      operationId: getCron
      tags: [schedules]
      summary: Gives a cron.
      responses:
        "200":
          description: The cron.
          content: {application/json: {schema: {$ref: "#/components/schemas/Cron"}}}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: updateCron
      tags: [schedules]
      summary: Turns a cron on or off.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateCron"}}}
      responses:
        "204": {description: It is done.}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteCron
      tags: [schedules]
      summary: "Deletes a cron. One that its workflow declares would come back, and is refused."
      responses:
        "200": {description: "It is done. The Go SDK takes 204 for an error.", content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/{workflow}/scheduled:
    parameters: [{$ref: "#/components/parameters/tenant"}, {$ref: "#/components/parameters/workflowName"}]
    post:
      operationId: createScheduled
      tags: [schedules]
      summary: "Asks for a run at a set time, or at once if that is over."
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateScheduled"}}}
      responses:
        "200":
          description: The scheduled run.
          content: {application/json: {schema: {$ref: "#/components/schemas/Scheduled"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/scheduled:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listScheduled
      tags: [schedules]
      summary: "Lists scheduled runs: those that wait, and the newest 1,000 of those that have started."
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: workflowId, in: query, description: Only those of this workflow., schema: {type: string, format: uuid}}
        - {name: workflowName, in: query, description: "The same, by its name.", schema: {type: string}}
        - {name: additionalMetadata, in: query, description: "Only those with this key:value in their metadata; may be given several times.", schema: {type: array, items: {type: string}}}
        - {name: orderByDirection, in: query, description: ASC for the oldest first., schema: {type: string, enum: [ASC, DESC], default: DESC}}
        - {name: parentWorkflowRunId, in: query, description: Only those that a task of this run asked for., schema: {type: string, format: uuid}}
        - {name: parentStepRunId, in: query, description: Only those that this task run asked for., schema: {type: string, format: uuid}}
        - {name: statuses, in: query, description: "Of their runs, also in the history; SCHEDULED for those that wait.", schema: {type: array, items: {type: string, enum: [SCHEDULED, PENDING, QUEUED, RUNNING, SUCCEEDED, FAILED, CANCELLED]}}}
        - {name: orderByField, in: query, description: By what they are ordered., schema: {type: string, enum: [triggerAt, createdAt], default: triggerAt}}
      responses:
        "200":
          description: The scheduled runs.
          content: {application/json: {schema: {$ref: "#/components/schemas/ScheduledList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/scheduled/{schedule}:
    parameters: [{$ref: "#/components/parameters/tenant"}, {$ref: "#/components/parameters/schedule"}]
    get:
      operationId: getScheduled
      tags: [schedules]
      summary: Gives a scheduled run.
      responses:
        "200":
          description: The scheduled run.
          content: {application/json: {schema: {$ref: "#/components/schemas/Scheduled"}}}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: updateScheduled
      tags: [schedules]
      summary: Gives a scheduled run another time.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateScheduled"}}}
      responses:
        "200":
          description: The scheduled run.
          content: {application/json: {schema: {$ref: "#/components/schemas/Scheduled"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteScheduled
      tags: [schedules]
      summary: Deletes a scheduled run.
      responses:
        "200": {description: "It is done. The Go SDK takes 204 for an error.", content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/scheduled/bulk-delete:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: deleteManyScheduled
      tags: [schedules]
      summary: Deletes scheduled runs.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/DeleteManyScheduled"}}}
      responses:
        "200":
          description: What was done.
          content: {application/json: {schema: {$ref: "#/components/schemas/DeletedScheduled"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/scheduled/bulk-update:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: updateManyScheduled
      tags: [schedules]
      summary: Gives scheduled runs other times.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateManyScheduled"}}}
      responses:
        "200":
          description: What was done.
          content: {application/json: {schema: {$ref: "#/components/schemas/UpdatedScheduled"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflows/{workflow}/{schedule}:
    parameters: [{$ref: "#/components/parameters/tenant"}, {$ref: "#/components/parameters/workflowName"}, {$ref: "#/components/parameters/schedule"}]
    post:
      operationId: startScheduleNow
      tags: [schedules]
      summary: "Starts a cron (crons in place of the workflow) or a scheduled run (scheduled) now."
      requestBody:
        content: {application/json: {schema: {$ref: "#/components/schemas/Nothing"}}}
      responses:
        "200":
          description: The new run.
          content: {application/json: {schema: {$ref: "#/components/schemas/StartedRun"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/workflow-runs/trigger:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: triggerRun
      tags: [runs]
      summary: Starts a run that has no parent.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/TriggerRun"}}}
      responses:
        "200":
          description: The new run.
          content: {application/json: {schema: {$ref: "#/components/schemas/RunDetails"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/workflow-runs/{run}:
    parameters: [{$ref: "#/components/parameters/run"}]
    get:
      operationId: getRun
      tags: [runs]
      summary: Tells all of a run.
      responses:
        "200":
          description: The run.
          content: {application/json: {schema: {$ref: "#/components/schemas/RunDetails"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/workflow-runs/{run}/status:
    parameters: [{$ref: "#/components/parameters/run"}]
    get:
      operationId: getRunStatus
      tags: [runs]
      summary: Gives the state of a run.
      responses:
        "200":
          description: The state, as a JSON string.
          content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/workflow-runs/{run}/task-events:
    parameters: [{$ref: "#/components/parameters/run"}]
    get:
      operationId: listRunEvents
      tags: [runs]
      summary: Gives what happened to the task runs of a run, one after the other.
      parameters:
        - name: limit
          in: query
          description: How many events to give.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The events.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskEventList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/workflow-runs/{run}/shape:
    parameters:
      - {$ref: "#/components/parameters/tenant"}
      - {$ref: "#/components/parameters/run"}
    get:
      operationId: getRunShape
      tags: [runs]
      summary: Gives a run with its results in the form of an earlier protocol.
      description: One SDK asks for it when a run's last event carried no results.
      responses:
        "200":
          description: The run.
          content: {application/json: {schema: {$ref: "#/components/schemas/RunShape"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/workflow-runs/{run}/idempotency-key:
    parameters: [{$ref: "#/components/parameters/run"}]
    delete:
      operationId: releaseIdempotencyKey
      tags: [runs]
      summary: Releases the idempotency key of a run, so that another run can start with it.
      description: 404 if the key is free already, and 409 if another run holds it.
      responses:
        "200":
          description: The run and its key.
          content: {application/json: {schema: {$ref: "#/components/schemas/ReleasedKey"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/workflow-runs/{run}/pin/release:
    parameters: [{$ref: "#/components/parameters/run"}]
    post:
      operationId: releasePin
      tags: [runs]
      summary: Clears the pin of a run; its next task pins it anew. Needs a token of role operate or admin.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ReleasePin"}}}
      responses:
        "200":
          description: The run.
          content: {application/json: {schema: {$ref: "#/components/schemas/Pin"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/workflow-runs/{run}/pin/move:
    parameters: [{$ref: "#/components/parameters/run"}]
    post:
      operationId: movePin
      tags: [runs]
      summary: Gives a run to another worker; needs a token of role operate or admin.
      description: 409 while a live worker holds a task of the run, or when the other worker cannot serve it.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/MovePin"}}}
      responses:
        "200":
          description: The run and its worker.
          content: {application/json: {schema: {$ref: "#/components/schemas/Pin"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/audit:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listAudit
      tags: [cluster]
      summary: Tells what operators did, newest first; needs a token of role operate or admin.
      parameters: [{$ref: "#/components/parameters/limit"}, {$ref: "#/components/parameters/offset"}]
      responses:
        "200":
          description: The acts; the last 1,000 are kept.
          content: {application/json: {schema: {$ref: "#/components/schemas/AuditList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/explain/{id}:
    parameters:
      - {$ref: "#/components/parameters/tenant"}
      - name: id
        in: path
        required: true
        description: The id of a run, a task run or a worker, or its beginning; the name of a worker or a node.
        schema: {type: string, minLength: 1, maxLength: 1024}
    get:
      operationId: explain
      tags: [cluster]
      summary: Says why something is as it is, and what to do.
      parameters:
        - name: kind
          in: query
          description: What the id is of, where it could be of several.
          schema: {type: string, enum: [run, task, pin, worker, node]}
      responses:
        "200":
          description: The explanation. docs/reference/reasons.md lists the codes, and api/limpet/v1/explain.proto says what each member means.
          content: {application/json: {schema: {$ref: "#/components/schemas/Explanation"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tasks/{task}:
    parameters: [{$ref: "#/components/parameters/task"}]
    get:
      operationId: getTask
      tags: [tasks]
      summary: Describes a task run.
      parameters:
        - name: attempt
          in: query
          description: The number of an attempt, from 1; the latest if left out. Outputs of earlier ones are not kept.
          schema: {type: integer, minimum: 1}
      responses:
        "200":
          description: The task run.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskSummary"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tasks/{task}/task-events:
    parameters: [{$ref: "#/components/parameters/task"}]
    get:
      operationId: listTaskEvents
      tags: [tasks]
      summary: Gives what happened to a task run, attempt by attempt.
      parameters:
        - name: limit
          in: query
          description: How many events to give.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The events.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskEventList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tasks/{task}/logs:
    parameters: [{$ref: "#/components/parameters/task"}]
    get:
      operationId: listLogs
      tags: [tasks]
      summary: Gives the lines that a task run wrote.
      parameters:
        - name: since
          in: query
          description: Only lines of this moment or later, by the clock of their writer.
          schema: {type: string, format: date-time}
        - name: until
          in: query
          description: Only lines of this moment or earlier.
          schema: {type: string, format: date-time}
        - name: search
          in: query
          description: Only lines with this text in their message, without regard to case.
          schema: {type: string}
        - name: levels
          in: query
          description: Only lines of one of these levels. May be repeated.
          schema: {type: array, items: {$ref: "#/components/schemas/Level"}}
        - name: attempt
          in: query
          description: Only lines of this attempt, counted from 1.
          schema: {type: integer, minimum: 1}
        - name: order_by_direction
          in: query
          description: ASC for the order of arrival, DESC for the reverse.
          schema: {type: string, enum: [ASC, DESC], default: ASC}
        - name: limit
          in: query
          description: How many lines to give.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The lines.
          content: {application/json: {schema: {$ref: "#/components/schemas/LogList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/events:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listEventsV0
      tags: [events]
      summary: Lists the events that are kept. Of the first generation of the API.
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: keys, in: query, description: Only those with one of these keys., schema: {type: array, items: {type: string}}}
        - {name: workflows, in: query, description: Only those that started a run of one of these workflows., schema: {type: array, items: {type: string, format: uuid}}}
        - {name: statuses, in: query, description: Only those with a run in one of these states., schema: {type: array, items: {type: string, enum: [PENDING, QUEUED, RUNNING, BACKOFF, SUCCEEDED, FAILED, CANCELLED]}}}
        - {name: search, in: query, description: "Only those with this text in their key or payload, without regard to case.", schema: {type: string}}
        - {name: orderByField, in: query, description: By when they came., schema: {type: string, enum: [createdAt]}}
        - {name: orderByDirection, in: query, description: desc for the newest first., schema: {type: string, enum: [asc, desc], default: desc}}
        - {name: additionalMetadata, in: query, description: "Only those with this key:value in their metadata; may be given several times.", schema: {type: array, items: {type: string}}}
        - {name: eventIds, in: query, description: Only these., schema: {type: array, items: {type: string, format: uuid}}}
      responses:
        "200":
          description: The events.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventListV0"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createEventV0
      tags: [events]
      summary: Pushes an event. Of the first generation of the API.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateEventV0"}}}
      responses:
        "200":
          description: The event.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/events/bulk:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: createEventsV0
      tags: [events]
      summary: "Pushes up to 1,000 events, all or none. Of the first generation of the API."
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateEventsV0"}}}
      responses:
        "200":
          description: The events.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventBulkV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/events/replay:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: replayEventsV0
      tags: [events]
      summary: Pushes events that are kept again. Of the first generation of the API.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/EventIDs"}}}
      responses:
        "200":
          description: The new events.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventListV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/events/cancel:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: cancelEventsV0
      tags: [events]
      summary: Cancels the runs that events have started and that have not ended. Of the first generation of the API.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/EventIDs"}}}
      responses:
        "200":
          description: The runs.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventRunsV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/events/keys:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listEventKeysV0
      tags: [events]
      summary: Lists the keys of the events that are kept. Of the first generation of the API.
      responses:
        "200":
          description: The keys.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventKeyList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/tenants/{tenant}/events/{event}/data:
    parameters:
      - {$ref: "#/components/parameters/tenant"}
      - {name: event, in: path, required: true, description: An event's id., schema: {$ref: "#/components/schemas/ID"}}
    get:
      operationId: getEventDataOfTenant
      tags: [events]
      summary: Gives the payload of an event.
      responses:
        "200":
          description: The payload.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventDataV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/events/{event}:
    parameters:
      - {name: event, in: path, required: true, description: An event's id., schema: {$ref: "#/components/schemas/ID"}}
    get:
      operationId: getEventV0
      tags: [events]
      summary: Gives an event. Of the first generation of the API.
      responses:
        "200":
          description: The event.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/events/{event}/data:
    parameters:
      - {name: event, in: path, required: true, description: An event's id., schema: {$ref: "#/components/schemas/ID"}}
    get:
      operationId: getEventData
      tags: [events]
      summary: Gives the payload of an event.
      responses:
        "200":
          description: The payload.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventDataV0"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/events:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listEvents
      tags: [events]
      summary: Lists the events that are kept, newest first, with what came of each.
      description: Only the newest events are kept.
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: since, in: query, description: Only events of this moment or later., schema: {type: string, format: date-time}}
        - {name: until, in: query, description: Only events of this moment or earlier., schema: {type: string, format: date-time}}
        - {name: keys, in: query, description: Only those with one of these keys., schema: {type: array, items: {type: string}}}
        - {name: scopes, in: query, description: Only those of these scopes., schema: {type: array, items: {type: string}}}
        - {name: eventIds, in: query, description: Only these., schema: {type: array, items: {type: string, format: uuid}}}
        - {name: workflowIds, in: query, description: Only those that started a run of one of these workflows., schema: {type: array, items: {type: string, format: uuid}}}
        - {name: workflowRunStatuses, in: query, description: Only those with a run in one of these states., schema: {type: array, items: {type: string, enum: [QUEUED, RUNNING, COMPLETED, FAILED, CANCELLED]}}}
        - {name: additionalMetadata, in: query, description: "Only those with this key:value in their metadata; may be given several times.", schema: {type: array, items: {type: string}}}
      responses:
        "200":
          description: The events.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/events/keys:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listEventKeys
      tags: [events]
      summary: Lists the keys of the events that are kept.
      responses:
        "200":
          description: The keys.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventKeyList"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/filters:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listFilters
      tags: [events]
      summary: "Lists filters on events, oldest first; also those that workflows declare."
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 10000}}
        - {$ref: "#/components/parameters/offset"}
        - {name: workflowIds, in: query, description: Only those of these workflows., schema: {type: array, items: {type: string, format: uuid}}}
        - {name: scopes, in: query, description: Only those for the events of these scopes., schema: {type: array, items: {type: string}}}
      responses:
        "200":
          description: The filters.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventFilterList"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createFilter
      tags: [events]
      summary: Makes a filter on the events that start runs of a workflow.
      description: From then on an event starts a run for each filter of its scope that lets it through. A workflow that is not registered is answered with 400.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateEventFilter"}}}
      responses:
        "200":
          description: The filter.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventFilter"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/filters/{filter}:
    parameters:
      - {$ref: "#/components/parameters/tenant"}
      - {name: filter, in: path, required: true, description: A filter's id., schema: {$ref: "#/components/schemas/ID"}}
    get:
      operationId: getFilter
      tags: [events]
      summary: Gives a filter.
      responses:
        "200":
          description: The filter.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventFilter"}}}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: updateFilter
      tags: [events]
      summary: "Changes a filter. One that its workflow declares would come back, and is refused."
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateEventFilter"}}}
      responses:
        "200":
          description: The filter as it is now.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventFilter"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteFilter
      tags: [events]
      summary: "Deletes a filter. One that its workflow declares would come back, and is refused."
      responses:
        "200":
          description: The filter as it was.
          content: {application/json: {schema: {$ref: "#/components/schemas/EventFilter"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/webhooks:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: listWebhooks
      tags: [events]
      summary: Lists webhooks by name.
      parameters:
        - {name: limit, in: query, description: How many rows to give., schema: {type: integer, minimum: 1, maximum: 10000, default: 50}}
        - {$ref: "#/components/parameters/offset"}
        - {name: webhookNames, in: query, description: Only these., schema: {type: array, items: {type: string}}}
        - {name: sourceNames, in: query, description: Only those for calls of one of these services., schema: {type: array, items: {$ref: "#/components/schemas/WebhookSource"}}}
      responses:
        "200":
          description: The webhooks.
          content: {application/json: {schema: {$ref: "#/components/schemas/WebhookList"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createWebhook
      tags: [events]
      summary: Makes an address at which calls from outside become events.
      description: A name that another webhook has is answered with 400. The secret is never given back.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/CreateWebhook"}}}
      responses:
        "200":
          description: The webhook.
          content: {application/json: {schema: {$ref: "#/components/schemas/Webhook"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/webhooks/{webhook}:
    parameters:
      - {$ref: "#/components/parameters/tenant"}
      - {name: webhook, in: path, required: true, description: A webhook's name., schema: {type: string}}
    get:
      operationId: getWebhook
      tags: [events]
      summary: Gives a webhook.
      responses:
        "200":
          description: The webhook.
          content: {application/json: {schema: {$ref: "#/components/schemas/Webhook"}}}
        default: {$ref: "#/components/responses/Error"}
    patch:
      operationId: updateWebhook
      tags: [events]
      summary: Changes what events a webhook makes. How calls prove where they come from stays.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UpdateWebhook"}}}
      responses:
        "200":
          description: The webhook as it is now.
          content: {application/json: {schema: {$ref: "#/components/schemas/Webhook"}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteWebhook
      tags: [events]
      summary: Deletes a webhook. No call for it makes an event from then on.
      responses:
        "200":
          description: The webhook as it was.
          content: {application/json: {schema: {$ref: "#/components/schemas/Webhook"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: receiveWebhook
      tags: [events]
      summary: Makes an event of a call from outside.
      description: >-
        Needs no token, but the proof that the webhook asks for: a name and a password, a key, or a signature of the body. A call without
        the right one is answered with 403; an unknown tenant like an unknown name, with 404. The setting max-message limits the payload.
      security: []
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/Object"}}
          application/x-www-form-urlencoded: {schema: {$ref: "#/components/schemas/Object"}}
      responses:
        "200":
          description: The event is in the log. The body is empty if the webhook does not return events.
          content: {application/json: {schema: {$ref: "#/components/schemas/WebhookAnswer"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/cel/debug:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: debugExpression
      tags: [events]
      summary: Tries the expression of a filter, or of a key for limits, idempotency keys and batches.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ExpressionTrial"}}}
      responses:
        "200":
          description: "What it gives, also if that is an error."
          content: {application/json: {schema: {$ref: "#/components/schemas/ExpressionResult"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/events/{event}:
    parameters:
      - {$ref: "#/components/parameters/tenant"}
      - {name: event, in: path, required: true, description: An event's id., schema: {$ref: "#/components/schemas/ID"}}
    get:
      operationId: getEvent
      tags: [events]
      summary: Gives an event that was pushed, with what came of it for each workflow that it triggers.
      responses:
        "200":
          description: The event.
          content: {application/json: {schema: {$ref: "#/components/schemas/Event"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/tasks/cancel:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: cancelTasks
      tags: [tasks]
      summary: Cancels runs and task runs.
      description: >-
        By their ids, by a filter over the runs that are not final, or by both.
        An unknown id refuses the request. What is final stays as it is.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Targets"}}}
      responses:
        "200":
          description: The task runs that were ended.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskIDs"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tasks/{task}/restore:
    parameters: [{$ref: "#/components/parameters/task"}]
    post:
      operationId: restoreTask
      tags: [tasks]
      summary: Queues an evicted durable task before one of its steps ends.
      responses:
        "200":
          description: Whether the task was evicted, and is now queued.
          content: {application/json: {schema: {$ref: "#/components/schemas/Restored"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/durable-tasks/branch:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: branchDurableTask
      tags: [tasks]
      summary: Runs a durable task again from one of its steps.
      description: >-
        Earlier steps keep their results. The new steps get their own branch, and the old ones stay in the list.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/StepPosition"}}}
      responses:
        "200":
          description: The step on the new branch.
          content: {application/json: {schema: {$ref: "#/components/schemas/StepPosition"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/durable-tasks/{task}:
    parameters: [{$ref: "#/components/parameters/tenant"}, {$ref: "#/components/parameters/task"}]
    get:
      operationId: listDurableSteps
      tags: [tasks]
      summary: Lists the steps of a durable task, ordered by branch and node.
      parameters:
        - name: limit
          in: query
          description: Maximum number of steps in the answer.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The steps.
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/DurableStep"}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/durable-tasks/{task}:
    parameters: [{$ref: "#/components/parameters/task"}]
    get:
      operationId: listDurableStepsWithoutTenant
      tags: [tasks]
      summary: Lists the steps of a durable task. Older SDKs use this path.
      parameters:
        - name: limit
          in: query
          description: Maximum number of steps in the answer.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/offset"}
      responses:
        "200":
          description: The steps.
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/DurableStep"}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/tasks/replay:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: replayTasks
      tags: [tasks]
      summary: Runs task runs, and what depends on them, again.
      description: >-
        By the ids of runs or task runs, by a filter over runs, or by both. A
        filter that names no states selects final runs only. Runs in the history
        keep their IDs; a filter can select up to 20,000 of them.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Targets"}}}
      responses:
        "200":
          description: The task runs that start anew.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskIDs"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/tasks/retry:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    post:
      operationId: retryRuns
      tags: [runs]
      summary: Continues failed or cancelled runs at the tasks that have not completed.
      description: >-
        A filter without statuses selects failed runs, and can select up to 20,000
        runs in the history. It is safe to repeat the request, because no completed
        task runs again.
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/RetryRequest"}}}
      responses:
        "200":
          description: The runs that have started again, and those that were left out.
          content: {application/json: {schema: {$ref: "#/components/schemas/RetryResult"}}}
        default: {$ref: "#/components/responses/Error"}

  /api/v1/stable/tenants/{tenant}/task-metrics:
    parameters: [{$ref: "#/components/parameters/tenant"}]
    get:
      operationId: getTaskMetrics
      tags: [tasks]
      summary: Counts runs by status, including the history. A run with several tasks counts once.
      parameters:
        - {$ref: "#/components/parameters/since"}
        - {$ref: "#/components/parameters/until"}
        - {$ref: "#/components/parameters/statuses"}
        - {$ref: "#/components/parameters/workflowIDs"}
        - {$ref: "#/components/parameters/metadata"}
        - {$ref: "#/components/parameters/metadataOperator"}
        - {$ref: "#/components/parameters/parentTask"}
        - {$ref: "#/components/parameters/event"}
        - {$ref: "#/components/parameters/idempotencyKeys"}
        - {$ref: "#/components/parameters/runningFilter"}
      responses:
        "200":
          description: Every state with its count, 0 included.
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/StatusCount"}}
        default: {$ref: "#/components/responses/Error"}

components:
  securitySchemes:
    token: {type: http, scheme: bearer, bearerFormat: JWT}

  parameters:
    tenant:
      name: tenant
      in: path
      required: true
      description: The token's own tenant; another one is answered with 403.
      schema: {$ref: "#/components/schemas/ID"}
    worker: {name: worker, in: path, required: true, description: A worker's id., schema: {$ref: "#/components/schemas/ID"}}
    workflow: {name: workflow, in: path, required: true, description: A workflow's id., schema: {$ref: "#/components/schemas/ID"}}
    workflowName: {name: workflow, in: path, required: true, description: "A workflow's name, without regard to case.", schema: {type: string}}
    schedule: {name: schedule, in: path, required: true, description: The id of a cron or of a scheduled run., schema: {$ref: "#/components/schemas/ID"}}
    run: {name: run, in: path, required: true, description: A run's id., schema: {$ref: "#/components/schemas/ID"}}
    task:
      name: task
      in: path
      required: true
      description: A task run's id. The only task run of a run has the run's id.
      schema: {$ref: "#/components/schemas/ID"}
    wait:
      name: wait
      in: query
      description: How long to wait for the end of the run, from 0s to 1h. The default is 50s, and no limit for a stream.
      example: 10s
      schema: {type: string}
    callMetadata:
      name: metadata
      in: query
      description: An entry of the run's metadata, as key:value. May be repeated.
      schema: {type: array, items: {type: string}}
    idempotencyKey:
      name: Idempotency-Key
      in: header
      description: A later call with the same path and key starts no run, and gets the result of the first call. With another body, it gets 409. The key has up to 255 bytes, and can be a quoted string as in RFC 8941.
      schema: {type: string, minLength: 1}
    idempotencyTTL:
      name: idempotency_ttl
      in: query
      description: How long the cluster remembers the Idempotency-Key, from 1s to 7d.
      schema: {type: string, default: 1h}
    lastEventID:
      name: Last-Event-ID
      in: header
      description: Continues a stream after the event with this ID, at any node. A request with this header starts no run, and its path must match the run.
      schema: {type: string}
    since:
      name: since
      in: query
      description: Only runs that were created at this moment or later.
      schema: {type: string, format: date-time}
    until:
      name: until
      in: query
      description: Only runs that were created at this moment or earlier.
      schema: {type: string, format: date-time}
    statuses:
      name: statuses
      in: query
      description: Only those in one of these states. May be repeated.
      schema: {type: array, items: {$ref: "#/components/schemas/Status"}}
    workflowIDs:
      name: workflow_ids
      in: query
      description: Only runs of these workflows. May be repeated.
      schema: {type: array, items: {$ref: "#/components/schemas/ID"}}
    metadata:
      name: additional_metadata
      in: query
      description: Only runs with this entry of metadata, as key:value. May be repeated; then one of them is enough, unless the operator says AND.
      schema: {type: array, items: {type: string}}
    metadataOperator:
      name: additional_metadata_operator
      in: query
      description: Whether one of several entries of metadata is enough.
      schema: {type: string, enum: [OR, AND], default: OR}
    parentTask:
      name: parent_task_external_id
      in: query
      description: Only runs that this run or task run spawned.
      schema: {$ref: "#/components/schemas/ID"}
    event:
      name: triggering_event_external_id
      in: query
      description: Only runs that this event started.
      schema: {$ref: "#/components/schemas/ID"}
    idempotencyKeys:
      name: idempotency_keys
      in: query
      description: Only runs that began with one of these idempotency keys. May be repeated.
      schema: {type: array, items: {type: string}}
    runningFilter:
      name: running_filter
      in: query
      description: "EVICTED selects durable tasks that wait without a worker, and ON_WORKER selects tasks that a worker executes."
      schema: {type: string, enum: [ALL, ON_WORKER, EVICTED], default: ALL}
    limit:
      name: limit
      in: query
      description: How many rows to give.
      schema: {type: integer, minimum: 1, maximum: 10000, default: 50}
    offset:
      name: offset
      in: query
      description: How many rows to leave out at the beginning.
      schema: {type: integer, minimum: 0, default: 0}

  responses:
    UnfinishedCall:
      description: The run has not ended. Get its result from the address in url, at any node.
      headers: {Location: {description: The same address as in url., schema: {type: string}}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Call"}}}
    EndedStream:
      description: Last-Event-ID names the last event of a finished run, so an EventSource stops.
    UnrecordedCall:
      description: The run has completed, but its class doesn't record results, and it has left the memory. The code is limpet.not_recorded.
      content: {application/json: {schema: {$ref: "#/components/schemas/Call"}}}
    FailedCall:
      description: The run has failed or was cancelled. If the body has "errors" instead, the cluster doesn't support the workflow, and no run exists.
      content: {application/json: {schema: {oneOf: [{$ref: "#/components/schemas/Call"}, {$ref: "#/components/schemas/Errors"}]}}}
    Error:
      description: >-
        400: an argument is wrong; the text names the field, its value and what
        is allowed. 401: no valid token. 403: another tenant's. 404: not known,
        or not served. 409: it cannot be done now. 413: too large. 429: a limit
        is reached. 422: not served. 503: try again, here or at another node.
        With 429 and 503, Retry-After says after how many seconds.
      content: {application/json: {schema: {$ref: "#/components/schemas/Errors"}}}

  schemas:
    ID: {type: string, format: uuid, minLength: 36, maxLength: 36}
    Call:
      type: object
      required: [run_id, status, output, url]
      properties:
        run_id: {$ref: "#/components/schemas/ID"}
        status: {$ref: "#/components/schemas/Status"}
        output:
          description: >-
            Null unless the run has completed. Then it is the result of a method, the output of a standalone task,
            or an object with the outputs of a workflow's completed tasks by their names.
        code:
          type: string
          description: >-
            The kind of the error: the code of a method's AppError, limpet.bad_argument, limpet.timeout,
            limpet.not_started, limpet.no_method, limpet.worker_lost, limpet.cancelled, limpet.bad_state, limpet.state_limit,
            limpet.step_interrupted, limpet.not_recorded, or else limpet.crash.
        error: {type: string, description: "Why the run has failed or was cancelled, without a stack trace."}
        failed_task: {type: string, description: The task that has this error.}
        instance_id: {type: string, description: "Identifies the instance that a call of a method has met, once a worker has got the call."}
        new_instance: {type: boolean, description: "True if no call had completed on this instance before. Shared calls don't count."}
        url: {type: string, description: "The path at which any node serves this answer, or the stream."}
        base64:
          type: array
          items: {type: array, items: {}}
          description: Only with a ticket. The paths of the strings in output that are binary data of a Go worker.
        waits_for_worker: {type: boolean, description: Only with a ticket. True if the key has no connected worker for this unfinished call.}
    StoredKeyList:
      type: object
      required: [rows]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/StoredKey"}}
        next: {type: string, description: The parameter after for the next page. The last page lacks it.}
    StoredKey:
      type: object
      required: [class, key, timers, bytes, updated]
      properties:
        class: {type: string}
        key: {type: string}
        state: {type: object, additionalProperties: true, description: The stored fields. The class has defaults for the others.}
        lists:
          type: object
          description: The stored lists that have items, by name. Missing if there are none.
          additionalProperties:
            type: object
            required: [length, bytes, generation]
            properties:
              length: {type: integer}
              bytes: {type: integer, description: The size that counts towards the quota.}
              generation: {type: string, description: As in ListPage.}
        timers: {type: array, items: {$ref: "#/components/schemas/KeyTimer"}, description: The earliest first.}
        bytes: {type: integer, description: The size that counts towards the limit for one key.}
        updated: {type: string, format: date-time, description: The latest commit or import.}
        expires: {type: string, format: date-time, description: Missing if the key is kept for ever.}
        cursor: {type: string, description: The position of this state in the key's events; see watchKey. Missing in a list.}
    ListPage:
      type: object
      required: [items, start, length, generation]
      properties:
        items: {type: array, items: {}, description: "The oldest first. A page ends after 1 MiB, but has at least one item unless it begins after the last."}
        start: {type: integer, description: "The position of the first item, from 0."}
        next: {type: integer, description: The start of the following page. Missing on the last page.}
        length: {type: integer, description: The length of the whole list.}
        generation: {type: string, description: "Pages belong together if it is equal. Clearing, cutting, deleting, importing and restoring change it."}
    KeyTimer:
      type: object
      required: [name, method, due, running, failures]
      properties:
        name: {type: string}
        method: {type: string}
        argument: {description: The argument of the method.}
        hints: {description: Data with which the libraries decode the argument.}
        due: {type: string, format: date-time}
        call_id: {type: string, description: The ID that the method gets in all tries. It is missing before the first try.}
        run_id: {$ref: "#/components/schemas/ID"}
        running: {type: boolean, description: True while the run is unfinished.}
        failures: {type: integer, description: "How often its run has failed, was cancelled, or could not start."}
        retry: {type: string, format: date-time, description: The next try after a failure.}
        problem: {type: string, description: Why the latest try could not start a run.}
    KeyCalls:
      type: object
      required: [calls]
      properties:
        next: {type: string}
        calls:
          type: array
          items:
            type: object
            required: [run_id, method, status, created_at, url]
            properties:
              run_id: {type: string}
              method: {type: string, description: In lower case.}
              status: {type: string, enum: [QUEUED, RUNNING]}
              user: {type: string, description: The user of the ticket that has started the call.}
              argument: {description: Any JSON.}
              created_at: {type: string, format: date-time}
              url: {type: string}
    KeyEvents:
      type: string
      description: >-
        Server-sent events, whose data is JSON. An event without a name is a value that a completed call has published,
        and its ID is a cursor. "start" comes first. "reset" means that events are missing, so the reader must load the
        state again. Both have cursor, also as their ID. "call" begins each attempt of a call, "chunk" has its text, value
        and missing as in CallEvents, "dropped" means the same as there, and "end" has its status. These four have run_id and method.
    CallEvents:
      type: string
      description: >-
        Server-sent events, whose data is JSON. "run" has run_id and url. "chunk" has task and text, and
        missing if that number of chunks before it was lost. If a method has streamed a JSON value, it has value and an empty text.
        "attempt" has task and attempt: the task starts again, so discard its text. "dropped" has task: the rest of this
        attempt's text was dropped at a limit, and the call goes on. The last event is
        "result", with a Call, or "error", with Errors. If a stream ends without them, continue it with Last-Event-ID.
    Status: {type: string, enum: [QUEUED, RUNNING, COMPLETED, FAILED, CANCELLED]}
    Level: {type: string, enum: [DEBUG, INFO, WARN, ERROR]}
    Object:
      type: object
      description: Any JSON object. A payload that is none stands in one, as its member "value".
      additionalProperties: true
    Errors:
      type: object
      required: [errors]
      properties:
        errors:
          type: array
          minItems: 1
          items:
            type: object
            required: [description]
            properties:
              description: {type: string, description: "The whole error, for people"}
              reason: {type: string, description: "A refusal's reason in capitals, such as WORKFLOW_UNKNOWN: programs decide on it"}
              field: {type: string, description: "The argument at fault, in the words of the request"}
              got: {type: string, description: "The value that was refused, shortened if long"}
              want: {type: string, description: "What is allowed"}
              hint: {type: string, description: "What to do next"}
        error:
          type: object
          description: Only for the ports of keys. It repeats the error in the form that the clients of models' APIs show.
          properties:
            message: {type: string}
            code: {type: string}
    Metadata:
      type: object
      required: [id, createdAt, updatedAt]
      properties:
        id: {$ref: "#/components/schemas/ID"}
        createdAt: {type: string, format: date-time}
        updatedAt: {type: string, format: date-time}
    Pagination:
      type: object
      required: [current_page, next_page, num_pages]
      properties:
        current_page: {type: integer, minimum: 1}
        next_page: {type: integer, minimum: 1, description: The current page again if it is the last.}
        num_pages:
          type: integer
          minimum: 1
          description: >-
            The number of pages. For a long list of runs it is a lower bound, which is greater than `current_page` unless this is the last page.

    Cluster:
      type: object
      required: [cluster_id, leader, nodes]
      properties:
        cluster_id: {type: string}
        leader: {type: string, description: The name of the leader; empty if there is none.}
        nodes: {type: array, items: {$ref: "#/components/schemas/Node"}}
    Node:
      type: object
      required:
        - name
        - state
        - voter
        - gossip
        - peer_addr
        - grpc_addr
        - http_addr
        - version
        - term
        - commit
        - applied
        - seq
        - state_hash
        - workers
        - uptime_seconds
        - error
      properties:
        name: {type: string}
        state: {type: string, enum: [leader, follower, candidate, unreachable]}
        voter: {type: boolean}
        gossip: {type: string}
        peer_addr: {type: string}
        grpc_addr: {type: string}
        http_addr: {type: string}
        version: {type: string}
        term: {type: integer}
        commit: {type: integer}
        applied: {type: integer}
        seq: {type: integer, description: How many commands the node has applied.}
        state_hash: {type: string, description: The same at all nodes at the same seq. Empty if the node did not compute the hash in time.}
        workers: {type: integer, description: Sessions open at the node; -1 if not known.}
        uptime_seconds: {type: number}
        error: {type: string, description: Why the node could not be asked; empty if it could.}
    Tenant:
      type: object
      required: [metadata, name, slug, version]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        name: {type: string}
        slug: {type: string}
        version: {type: string, enum: [V1]}

    Limits:
      type: object
      description: What is left out stays as it is; 0 is for no limit.
      properties:
        liveRuns: {type: integer, minimum: 0, description: Runs that have not ended}
        liveBytes: {type: integer, minimum: 0, description: "Bytes of inputs, outputs and metadata of the runs that have not ended"}
        newRunsPerSecond: {type: integer, minimum: 0}
        stickyKeys: {type: integer, minimum: 0, description: Sticky keys that a worker holds or that have unfinished runs}
        topicBytes: {type: integer, minimum: 0, description: Size of all topics}
        topicSeconds: {type: integer, minimum: 0, maximum: 31536000, description: How long messages of topics are stored; 0 for one day}
        storedBytes: {type: integer, minimum: 0, description: "Size of the state, the lists and the timers of stored classes"}
    PutTenant:
      type: object
      properties:
        name: {type: string}
        limits: {$ref: "#/components/schemas/Limits"}
    ClusterTenant:
      type: object
      required: [metadata, name, limits, liveRuns, liveBytes, workflows, workers, operatesCluster, deleted]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        name: {type: string}
        limits: {$ref: "#/components/schemas/Limits"}
        liveRuns: {type: integer, description: Runs that have not ended}
        liveBytes: {type: integer}
        stickyKeys: {type: integer}
        topicBytes: {type: integer}
        storedKeys: {type: integer}
        storedBytes: {type: integer}
        workflows: {type: integer}
        workers: {type: integer}
        operatesCluster: {type: boolean, description: The cluster was founded with it}
        deleted: {type: boolean, description: "It was deleted, and its last runs leave the memory"}
    ClusterTenantList:
      type: object
      required: [rows]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/ClusterTenant"}}

    UpdateWorker:
      type: object
      required: [isPaused]
      properties:
        isPaused: {type: boolean}
    ResumeWorker:
      type: object
      properties:
        reason: {type: string}
    DrainWorker:
      type: object
      properties:
        deadline: {type: string, description: "A time from now on, like 90s or 10m: then the worker leaves whatever it still holds."}
        keepKeysUntilIdle: {type: boolean, description: "The worker serves each of its sticky keys until it is idle, instead of handing it over."}
        reason: {type: string}
    HandOver:
      type: object
      properties:
        deadline: {type: string, description: "Time until a drain that this call starts ends in any case, like 30s. Without it, the drain has no deadline."}
    FencedKeys:
      type: object
      required: [keys]
      properties:
        keys: {type: array, maxItems: 1000, items: {$ref: "#/components/schemas/FencedKey"}}
    FencedKey:
      type: object
      required: [space, key, fence]
      properties:
        space: {type: string}
        key: {type: string}
        fence: {type: string, description: The value of limpet.pin.fence from the metadata of a task.}
    Drain:
      type: object
      required: [workerId, mode, drained, blockers]
      properties:
        workerId: {$ref: "#/components/schemas/ID"}
        mode: {type: string, enum: [active, paused, draining]}
        drained: {type: boolean, description: The worker can be stopped.}
        deadlineSeconds: {type: number}
        etaSeconds: {type: number, description: Until the last blocker ends at the latest; left out if nobody can say.}
        blockers: {type: array, items: {$ref: "#/components/schemas/DrainBlocker"}}
        stickyKeys: {type: integer, description: Number of sticky keys that the drain still waits for; left out if there are none.}
        unsavedKeys: {type: integer, description: Number of sticky keys that have left the worker during the drain without a completed free run; left out if there are none.}
    DrainBlocker:
      type: object
      description: What a draining worker waits for. Without a task it is a run that is pinned HARD.
      required: [workflowRunId, workflowName, status]
      properties:
        workflowRunId: {$ref: "#/components/schemas/ID"}
        workflowName: {type: string}
        taskRunId: {$ref: "#/components/schemas/ID"}
        taskName: {type: string}
        status: {type: string}
        endsInSeconds: {type: number}
    ReleasePin:
      type: object
      required: [reason]
      properties:
        reason: {type: string}
    MovePin:
      type: object
      required: [workerId, reason]
      properties:
        workerId: {$ref: "#/components/schemas/ID"}
        reason: {type: string}
    Pin:
      type: object
      required: [workflowRunId]
      properties:
        workflowRunId: {$ref: "#/components/schemas/ID"}
        workerId: {$ref: "#/components/schemas/ID"}
    ReleasedKey:
      type: object
      required: [workflowRunId, idempotencyKey]
      properties:
        workflowRunId: {$ref: "#/components/schemas/ID"}
        idempotencyKey: {type: string}
    Explanation:
      type: object
      required: [kind, id, name, state, primary, reasons, node, seq, current]
      additionalProperties: true
      properties:
        kind: {type: string}
        id: {type: string}
        name: {type: string}
        state: {type: string}
        primary: {type: string, description: The code of the reason that has to clear first; empty if it waits for nothing.}
        reasons: {type: array, items: {$ref: "#/components/schemas/ExplainedReason"}}
        error: {type: string, description: 'Why it failed, or was cancelled or skipped.'}
        node: {type: string}
        seq: {type: string, description: How many commands the state had seen.}
        current: {type: boolean}
    ExplainedReason:
      type: object
      required: [code, class, summary, evidence, clearsWhen, action]
      properties:
        code: {type: string}
        class: {type: string, enum: [wait, blocked, never]}
        summary: {type: string}
        evidence: {type: array, items: {type: string}}
        clearsWhen: {type: string}
        action: {type: string, description: A command line that works as it stands; may be empty.}
        actionSolves: {type: boolean, description: 'Whether the action resolves the reason. Otherwise, it only shows more details.'}
        caution: {type: string, description: What is lost if the action is executed.}
        label: {type: string, description: 'For the call of a class: a text to show instead of the code; may be empty.'}
    AuditList:
      type: object
      required: [rows]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/Audit"}}
    Audit:
      type: object
      required: [id, timestamp, actor, action, target]
      properties:
        id: {type: integer}
        timestamp: {type: string, format: date-time}
        actor: {type: string, description: 'The token, by its id and its name, or "limpet" for what the cluster did on a standing word.'}
        action: {type: string}
        target: {type: string}
        from: {type: string}
        to: {type: string}
        reason: {type: string}
    WorkerList:
      type: object
      required: [rows, pagination]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/Worker"}}
        pagination: {$ref: "#/components/schemas/Pagination"}
    Worker:
      type: object
      required: [metadata, name, type, status, actions, labels, slots, slotConfig, maxRuns, availableRuns, runtimeInfo]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        name: {type: string}
        type: {type: string, enum: [SELFHOSTED]}
        status:
          type: string
          enum: [ACTIVE, INACTIVE, PAUSED]
          description: INACTIVE without a session, PAUSED also while it drains.
        actions: {type: array, items: {type: string}}
        labels: {type: array, items: {$ref: "#/components/schemas/WorkerLabel"}}
        slots: {type: array, items: {$ref: "#/components/schemas/HeldTask"}}
        slotConfig:
          type: object
          description: Slots by type.
          additionalProperties: {$ref: "#/components/schemas/SlotUnits"}
        maxRuns: {type: integer, description: The slots of the type "default".}
        availableRuns: {type: integer, description: Those of them that are free.}
        runtimeInfo:
          type: object
          description: The details that the worker's SDK sent when it registered.
          properties:
            language: {type: string, enum: [GOLANG, PYTHON, TYPESCRIPT, RUBY]}
            languageVersion: {type: string}
            sdkVersion: {type: string}
            os: {type: string}
        lastListenerEstablished: {type: string, format: date-time, description: When the worker opened its current stream.}
        registeredWorkflows:
          type: array
          description: The workflows of which the worker can run a task. Only the answer to getWorker contains them.
          items:
            type: object
            required: [id, name]
            properties:
              id: {$ref: "#/components/schemas/ID"}
              name: {type: string}
    WorkerLabel:
      type: object
      required: [metadata, key, value]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        key: {type: string}
        value: {type: string}
    HeldTask:
      type: object
      description: A task run that the worker holds.
      required: [stepRunId, workflowRunId, actionId, status]
      properties:
        stepRunId: {$ref: "#/components/schemas/ID"}
        workflowRunId: {$ref: "#/components/schemas/ID"}
        actionId: {type: string}
        status: {type: string, enum: [ASSIGNED, RUNNING]}
        startedAt: {type: string, format: date-time}
    SlotUnits:
      type: object
      required: [available, limit]
      properties:
        available: {type: integer}
        limit: {type: integer}

    Cron:
      type: object
      required: [metadata, tenantId, workflowVersionId, workflowId, workflowName, input, additionalMetadata, method, priority, cron, enabled, missed]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        workflowVersionId: {$ref: "#/components/schemas/ID"}
        workflowId: {$ref: "#/components/schemas/ID"}
        workflowName: {type: string}
        input: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        method: {type: string, enum: [DEFAULT, API], description: DEFAULT if its workflow declares it.}
        priority: {type: integer, minimum: 1, maximum: 3}
        cron: {type: string, description: The expression.}
        name: {type: string}
        enabled: {type: boolean}
        nextRunAt: {type: string, format: date-time}
        missed: {type: integer, description: Ticks that have started no run because nothing could be decided then.}
        warning: {type: string, description: "Only in the answer to createCron, if the workflow has another cron with the same name."}
    TopicList:
      type: object
      required: [rows, pagination, retentionHours]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/Topic"}}
        pagination: {$ref: "#/components/schemas/Pagination"}
        retentionHours: {type: integer, description: "How long messages are stored, rounded up."}
    Topic:
      type: object
      required: [namespace, topic, createdAt, lastPublishedAt, messageCount, startingOffset]
      properties:
        namespace: {type: string}
        topic: {type: string}
        createdAt: {type: string, format: date-time}
        lastPublishedAt: {type: string, format: date-time}
        messageCount: {type: integer, format: int64, description: Messages that have not expired.}
        startingOffset: {type: integer, format: int64, description: Readers without a cursor begin after the message with this number; 0 without a reset.}
    RateLimitList:
      type: object
      required: [rows, pagination]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/RateLimit"}}
        pagination: {$ref: "#/components/schemas/Pagination"}
    RateLimit:
      type: object
      required: [key, tenantId, limitValue, value, window, lastRefill]
      properties:
        key: {type: string}
        tenantId: {type: string, format: uuid}
        limitValue: {type: integer, format: int64, description: Units in a window.}
        value: {type: integer, format: int64, description: Units that are left of the present window.}
        window: {type: string, description: "Such as 1 MINUTE."}
        lastRefill: {type: string, format: date-time, description: When all units were there for the last time.}
        pausedUntil: {type: string, format: date-time, description: Until then nobody takes units. Left out if it is not paused.}
    CronList:
      type: object
      required: [rows, pagination]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/Cron"}}
        pagination: {$ref: "#/components/schemas/Pagination"}
    CreateCron:
      type: object
      required: [cronName, cronExpression]
      properties:
        cronName: {type: string}
        cronExpression: {type: string, description: "Five fields, or six with seconds in front; TZ=Europe/Berlin before them for a zone other than UTC."}
        input: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        priority: {type: integer, minimum: 1, maximum: 3}
    UpdateCron:
      type: object
      required: [enabled]
      properties:
        enabled: {type: boolean}
    Scheduled:
      type: object
      required: [metadata, tenantId, workflowVersionId, workflowId, workflowName, input, additionalMetadata, method, priority, triggerAt]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        workflowVersionId: {$ref: "#/components/schemas/ID"}
        workflowId: {$ref: "#/components/schemas/ID"}
        workflowName: {type: string}
        input: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        method: {type: string, enum: [DEFAULT, API], description: DEFAULT if its workflow declares it.}
        priority: {type: integer, minimum: 1, maximum: 3}
        triggerAt: {type: string, format: date-time}
        workflowRunId: {$ref: "#/components/schemas/ID"}
        workflowRunName: {type: string}
        workflowRunStatus: {type: string, enum: [QUEUED, RUNNING, SUCCEEDED, FAILED, CANCELLED]}
        workflowRunCreatedAt: {type: string, format: date-time}
    ScheduledList:
      type: object
      required: [rows, pagination]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/Scheduled"}}
        pagination: {$ref: "#/components/schemas/Pagination"}
    CreateScheduled:
      type: object
      required: [triggerAt]
      properties:
        triggerAt: {type: string, format: date-time}
        input: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        priority: {type: integer, minimum: 1, maximum: 3}
    UpdateScheduled:
      type: object
      required: [triggerAt]
      properties:
        triggerAt: {type: string, format: date-time}
    DeleteManyScheduled:
      type: object
      description: Contains either IDs or a filter.
      properties:
        filter:
          type: object
          description: Selects the scheduled runs that meet all conditions, also if they have started their run. At least one condition is required.
          properties:
            workflowId: {$ref: "#/components/schemas/ID"}
            parentWorkflowRunId: {$ref: "#/components/schemas/ID"}
            parentStepRunId: {$ref: "#/components/schemas/ID"}
            additionalMetadata: {type: array, items: {type: string}, description: Each as key:value.}
        scheduledWorkflowRunIds: {type: array, minItems: 1, maxItems: 500, items: {$ref: "#/components/schemas/ID"}}
    UpdateManyScheduled:
      type: object
      required: [updates]
      properties:
        updates: {type: array, minItems: 1, maxItems: 500, items: {$ref: "#/components/schemas/ScheduledUpdate"}}
    ScheduledUpdate:
      type: object
      required: [id, triggerAt]
      properties:
        id: {$ref: "#/components/schemas/ID"}
        triggerAt: {type: string, format: date-time}
    DeletedScheduled:
      type: object
      required: [deletedIds, errors]
      properties:
        deletedIds: {type: array, items: {$ref: "#/components/schemas/ID"}}
        errors: {type: array, items: {$ref: "#/components/schemas/ScheduledError"}}
    UpdatedScheduled:
      type: object
      required: [updatedIds, errors]
      properties:
        updatedIds: {type: array, items: {$ref: "#/components/schemas/ID"}}
        errors: {type: array, items: {$ref: "#/components/schemas/ScheduledError"}}
    ScheduledError:
      type: object
      required: [id, error]
      properties:
        id: {type: string}
        error: {type: string}
    Nothing:
      type: object
      description: What is sent is not looked at.
    StartedRun:
      type: object
      required: [externalId]
      properties:
        externalId: {$ref: "#/components/schemas/ID"}

    WorkflowList:
      type: object
      required: [rows, pagination]
      properties:
        rows: {type: array, items: {$ref: "#/components/schemas/Workflow"}}
        pagination: {$ref: "#/components/schemas/Pagination"}
    UpdateWorkflow:
      type: object
      description: 'Contains `pause` or `isPaused`, `onLost`, or both.'
      properties:
        isPaused: {type: boolean, description: "Pauses the workflow without further settings, or unpauses it."}
        pause: {$ref: "#/components/schemas/PauseWorkflow"}
        onLost: {type: string, enum: [wait, fail, repin, restart]}
    PauseWorkflow:
      type: object
      required: [action]
      description: To pause a workflow, all fields are required. To unpause it, only `action` is.
      properties:
        action: {type: string, enum: [pause, unpause]}
        pausedWorkflowCronRunQueueBehavior: {$ref: "#/components/schemas/PauseBehavior"}
        pausedWorkflowScheduledRunQueueBehavior: {$ref: "#/components/schemas/PauseBehavior"}
        pausedWorkflowQueueTTL: {type: string, description: "Tasks that have been queued for longer are cancelled, for example 24h or 1d7h30m."}
    Workflow:
      type: object
      required: [metadata, name, description, isPaused, tenantId, onLost, versions]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        name: {type: string}
        description: {type: string}
        isPaused: {type: boolean}
        pausedWorkflowCronRunQueueBehavior: {$ref: "#/components/schemas/PauseBehavior"}
        pausedWorkflowScheduledRunQueueBehavior: {$ref: "#/components/schemas/PauseBehavior"}
        pausedWorkflowQueueTTL: {type: string, description: "During the pause, tasks that have been queued for longer are cancelled."}
        tenantId: {$ref: "#/components/schemas/ID"}
        onLost:
          type: string
          enum: [wait, fail, repin, restart]
          description: What becomes of a run that is pinned HARD when its worker is lost.
        versions:
          type: array
          description: The latest version.
          items: {$ref: "#/components/schemas/WorkflowVersionMeta"}
        triggers: {$ref: "#/components/schemas/Triggers"}
    Triggers:
      type: object
      description: The events and crons that a version declares. A workflow has the triggers of its latest version.
      required: [metadata, workflow_version_id, tenant_id, events, crons]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        workflow_version_id: {$ref: "#/components/schemas/ID"}
        tenant_id: {$ref: "#/components/schemas/ID"}
        events:
          type: array
          items:
            type: object
            required: [parent_id, event_key]
            properties:
              parent_id: {$ref: "#/components/schemas/ID"}
              event_key: {type: string}
        crons:
          type: array
          items:
            type: object
            required: [parent_id, cron]
            properties:
              parent_id: {$ref: "#/components/schemas/ID"}
              cron: {type: string}
    PauseBehavior:
      type: string
      enum: [QUEUE, DROP]
      description: Whether schedules start runs that wait until the workflow is unpaused, or no runs.
    WorkflowMetrics:
      type: object
      required: [groupKeyRunsCount, groupKeyCount]
      properties:
        groupKeyRunsCount: {type: integer, description: Runs with the key in the parameter groupKey.}
        groupKeyCount: {type: integer, description: Keys in use.}
    TaskStat:
      type: object
      properties:
        queued: {$ref: "#/components/schemas/TaskStatusStat"}
        running: {$ref: "#/components/schemas/TaskStatusStat"}
    TaskStatusStat:
      type: object
      required: [total]
      properties:
        total: {type: integer}
        queues: {type: object, description: The number of tasks by action., additionalProperties: {type: integer}}
        concurrency:
          type: array
          items:
            type: object
            required: [expression, type, keys]
            properties:
              expression: {type: string}
              type: {type: string, description: The strategy of the concurrency limit.}
              keys:
                type: object
                description: The number of tasks by key. Queued tasks wait for a place there, and running tasks have one. At most the 100 most frequent keys.
                additionalProperties: {type: integer}
        oldest: {type: string, format: date-time, description: When the first of these tasks was queued for its first attempt.}
        oldestExcludingRetries: {type: string, format: date-time}
    QueueMetrics:
      type: object
      required: [total, workflow, queues]
      properties:
        total: {$ref: "#/components/schemas/QueueCounts"}
        workflow: {type: object, description: By the ID of the workflow., additionalProperties: {$ref: "#/components/schemas/QueueCounts"}}
        queues: {type: object, description: Queued tasks by action., additionalProperties: {type: integer}}
    QueueCounts:
      type: object
      required: [numQueued, numRunning, numPending]
      properties:
        numQueued: {type: integer}
        numRunning: {type: integer}
        numPending: {type: integer, description: "Tasks that wait for something else first, such as a parent or an event."}
    WorkflowVersionMeta:
      type: object
      required: [metadata, version, order, workflowId]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        version: {type: string, description: What the registration says; may be empty.}
        order: {type: integer}
        workflowId: {$ref: "#/components/schemas/ID"}
    WorkflowVersion:
      type: object
      required: [metadata, version, order, workflowId, sticky, defaultPriority, workflow, jobs, inputJsonSchema, v1Concurrency, triggers]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        version: {type: string, description: What the registration says; may be empty.}
        order: {type: integer}
        workflowId: {$ref: "#/components/schemas/ID"}
        sticky: {type: string, enum: [NONE, SOFT, HARD]}
        defaultPriority: {type: integer, minimum: 1, maximum: 3}
        workflow: {$ref: "#/components/schemas/Workflow"}
        jobs: {type: array, minItems: 1, maxItems: 1, items: {$ref: "#/components/schemas/Job"}}
        inputJsonSchema: {$ref: "#/components/schemas/Object"}
        triggers: {$ref: "#/components/schemas/Triggers"}
        v1Concurrency:
          type: array
          description: >-
            The concurrency limits. The Ruby SDK gets only limits with CANCEL_IN_PROGRESS or GROUP_ROUND_ROBIN, and so do the
            Python SDKs if the tenant has a worker of the Python SDK 1.
          items: {$ref: "#/components/schemas/ConcurrencyLimit"}
    ConcurrencyLimit:
      type: object
      required: [maxRuns, limitStrategy, expression, scope]
      properties:
        maxRuns: {type: integer, minimum: 1}
        limitStrategy: {type: string, enum: [CANCEL_IN_PROGRESS, GROUP_ROUND_ROBIN, CANCEL_NEWEST, CANCEL_QUEUED_EXCEPT_NEWEST, CANCEL_QUEUED_EXCEPT_OLDEST]}
        expression: {type: string, description: CEL; its value is the key.}
        scope: {type: string, enum: [WORKFLOW, TASK]}
        stepReadableId: {type: string, description: The task of a limit that is one task's.}
    Job:
      type: object
      description: The tasks of a version, under the word that SDKs have for it.
      required: [metadata, tenantId, versionId, name, steps]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        versionId: {$ref: "#/components/schemas/ID"}
        name: {type: string}
        steps: {type: array, items: {$ref: "#/components/schemas/Task"}}
    Task:
      type: object
      required: [metadata, readableId, tenantId, jobId, action, slotRequests, children, parents]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        readableId: {type: string, description: The task's name.}
        tenantId: {$ref: "#/components/schemas/ID"}
        jobId: {$ref: "#/components/schemas/ID"}
        action: {type: string}
        timeout: {type: string, description: "How long an attempt may take, if the definition says."}
        isDurable: {type: boolean}
        slotRequests:
          type: object
          description: Units by slot type.
          additionalProperties: {type: integer}
        children: {type: array, items: {$ref: "#/components/schemas/ID"}}
        parents: {type: array, items: {$ref: "#/components/schemas/ID"}}

    TriggerRun:
      type: object
      required: [workflowName]
      properties:
        workflowName: {type: string, minLength: 1}
        input: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        priority: {type: integer, minimum: 1, maximum: 3, description: 1 is low; the workflow's default if left out.}
        return_only_id: {type: boolean, description: "Has no effect, because the whole answer contains the ID too."}
        desiredWorkerId: {$ref: "#/components/schemas/ID", description: The worker to pin the run to. The workflow must have a sticky strategy.}
    RunDetails:
      type: object
      required: [run, taskEvents, shape, tasks]
      properties:
        run: {$ref: "#/components/schemas/Run"}
        taskEvents: {type: array, items: {$ref: "#/components/schemas/TaskEvent"}}
        shape: {type: array, items: {$ref: "#/components/schemas/ShapeItem"}}
        tasks: {type: array, items: {$ref: "#/components/schemas/TaskSummary"}}
    Run:
      type: object
      required:
        - metadata
        - status
        - tenantId
        - additionalMetadata
        - displayName
        - workflowId
        - workflowVersionId
        - input
        - output
        - createdAt
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        status: {$ref: "#/components/schemas/Status"}
        startedAt: {type: string, format: date-time}
        finishedAt: {type: string, format: date-time}
        duration: {type: integer, minimum: 0, description: Milliseconds.}
        tenantId: {$ref: "#/components/schemas/ID"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        displayName: {type: string}
        workflowId: {$ref: "#/components/schemas/ID"}
        workflowVersionId: {$ref: "#/components/schemas/ID"}
        input: {$ref: "#/components/schemas/Object"}
        output:
          type: object
          description: >-
            The output of the only task, or those of all tasks that have ended
            well, by the name of the task.
          additionalProperties: true
        errorMessage: {type: string, description: "What went wrong; of several tasks, each with its name."}
        createdAt: {type: string, format: date-time}
        parentTaskExternalId: {$ref: "#/components/schemas/ID"}
    ShapeItem:
      type: object
      required: [taskExternalId, stepId, childrenStepIds, taskName]
      properties:
        taskExternalId: {$ref: "#/components/schemas/ID"}
        stepId: {$ref: "#/components/schemas/ID"}
        childrenStepIds: {type: array, items: {$ref: "#/components/schemas/ID"}}
        taskName: {type: string}
    Event:
      type: object
      required: [metadata, tenantId, key, payload, seenAt, workflowRunSummary, triggeredRuns, workflows]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        key: {type: string}
        payload: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        scope: {type: string}
        seenAt: {type: string, format: date-time}
        workflowRunSummary: {$ref: "#/components/schemas/EventRuns"}
        triggeredRuns:
          type: array
          items:
            type: object
            required: [workflowRunId]
            properties:
              workflowRunId: {$ref: "#/components/schemas/ID"}
              filterId: {$ref: "#/components/schemas/ID"}
        workflows:
          type: array
          description: What came of it for each workflow that names its key as a trigger, and for each filter that let it through.
          items:
            type: object
            required: [workflowId, outcome, message]
            properties:
              workflowId: {$ref: "#/components/schemas/ID"}
              workflowName: {type: string}
              outcome: {type: string, enum: [STARTED, UNSERVED, FILTERED, WITHHELD, KEY_TAKEN, NO_KEY, NO_SCOPE, OTHER_SCOPE, NO_MATCH, FILTER_BROKEN, NO_STICKY_KEY, NO_WORKER]}
              message: {type: string}
              workflowRunId: {$ref: "#/components/schemas/ID"}
              filterId: {$ref: "#/components/schemas/ID"}
        triggeringWebhookName: {type: string, description: The webhook that it came by.}
    RunCount:
      type: object
      required: [count]
      properties:
        count: {type: integer, minimum: 0}
        more: {type: boolean, description: "There may be more runs, because the filter needs more records of the history than one request reads."}
    EventV0:
      type: object
      required: [metadata, tenantId, key, workflowRunSummary]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        key: {type: string}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        workflowRunSummary: {$ref: "#/components/schemas/EventRuns"}
    EventListV0:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/EventV0"}}
    EventBulkV0:
      type: object
      required: [metadata, events]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        events: {type: array, items: {$ref: "#/components/schemas/EventV0"}}
    EventDataV0:
      type: object
      required: [data]
      properties:
        data: {type: string, description: "The payload, as JSON text."}
    EventRunsV0:
      type: object
      required: [workflowRunIds]
      properties:
        workflowRunIds: {type: array, items: {$ref: "#/components/schemas/ID"}}
    CreateEventV0:
      type: object
      required: [key, data]
      properties:
        key: {type: string}
        data: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        priority: {type: integer, minimum: 1}
        scope: {type: string}
    CreateEventsV0:
      type: object
      required: [events]
      properties:
        events: {type: array, items: {$ref: "#/components/schemas/CreateEventV0"}}
    EventIDs:
      type: object
      required: [eventIds]
      properties:
        eventIds: {type: array, items: {$ref: "#/components/schemas/ID"}}
    EventRuns:
      type: object
      description: The runs that an event started and that are still in memory. Who calls a webhook is told of none.
      required: [running, queued, succeeded, failed, cancelled]
      properties:
        running: {type: integer, minimum: 0}
        queued: {type: integer, minimum: 0}
        succeeded: {type: integer, minimum: 0}
        failed: {type: integer, minimum: 0}
        cancelled: {type: integer, minimum: 0}
    EventList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/Event"}}
    EventKeyList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {type: string}}
    EventFilterList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/EventFilter"}}
    EventFilter:
      type: object
      required: [metadata, tenantId, workflowId, scope, expression, payload, isDeclarative]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        workflowId: {$ref: "#/components/schemas/ID"}
        scope: {type: string, description: That of the events that it is for.}
        expression: {type: string, description: "CEL: true lets an event through."}
        payload: {$ref: "#/components/schemas/Object"}
        isDeclarative: {type: boolean, description: Its workflow declares it.}
    CreateEventFilter:
      type: object
      required: [workflowId, scope, expression]
      properties:
        workflowId: {$ref: "#/components/schemas/ID"}
        scope: {type: string}
        expression: {type: string}
        payload: {$ref: "#/components/schemas/Object"}
    UpdateEventFilter:
      type: object
      properties:
        scope: {type: string}
        expression: {type: string}
        payload: {$ref: "#/components/schemas/Object"}
    WebhookSource: {type: string, enum: [GENERIC, GITHUB, STRIPE, SLACK, LINEAR, SVIX]}
    WebhookList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/Webhook"}}
    Webhook:
      type: object
      required: [metadata, tenantId, name, sourceName, eventKeyExpression, authType, returnEventAsResponsePayload]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        name: {type: string}
        sourceName: {$ref: "#/components/schemas/WebhookSource"}
        eventKeyExpression: {type: string, description: "CEL over input and headers, which gives the key of the event."}
        scopeExpression: {type: string, description: The same for its scope.}
        staticPayload: {$ref: "#/components/schemas/Object"}
        authType: {type: string, enum: [BASIC, API_KEY, HMAC]}
        returnEventAsResponsePayload: {type: boolean}
    CreateWebhook:
      type: object
      required: [name, sourceName, eventKeyExpression, authType, auth]
      properties:
        name: {type: string}
        sourceName: {$ref: "#/components/schemas/WebhookSource"}
        eventKeyExpression: {type: string}
        scopeExpression: {type: string}
        staticPayload: {$ref: "#/components/schemas/Object"}
        authType: {type: string, enum: [BASIC, API_KEY, HMAC]}
        auth:
          type: object
          description: "For BASIC username and password, for API_KEY headerName and apiKey, for HMAC the others."
          properties:
            username: {type: string}
            password: {type: string}
            headerName: {type: string}
            apiKey: {type: string}
            algorithm: {type: string, enum: [SHA1, SHA256, SHA512, MD5]}
            encoding: {type: string, enum: [HEX, BASE64, BASE64URL]}
            signatureHeaderName: {type: string, description: "Stripe, Slack and Svix have their own headers."}
            signingSecret: {type: string}
        returnEventAsResponsePayload: {type: boolean, default: true}
    UpdateWebhook:
      type: object
      properties:
        eventKeyExpression: {type: string}
        scopeExpression: {type: string}
        staticPayload: {$ref: "#/components/schemas/Object"}
        returnEventAsResponsePayload: {type: boolean}
    WebhookAnswer:
      type: object
      properties:
        message: {type: string}
        challenge: {type: string, description: What Slack asks for when it is told of the address.}
        event:
          type: object
          required: [metadata, tenantId, key, seenAt, workflowRunSummary, triggeringWebhookName]
          properties:
            metadata: {$ref: "#/components/schemas/Metadata"}
            tenantId: {$ref: "#/components/schemas/ID"}
            key: {type: string}
            scope: {type: string}
            seenAt: {type: string, format: date-time}
            workflowRunSummary: {$ref: "#/components/schemas/EventRuns"}
            triggeringWebhookName: {type: string}
    ExpressionTrial:
      type: object
      required: [expression, input]
      properties:
        expression: {type: string}
        input: {$ref: "#/components/schemas/Object"}
        filterPayload: {$ref: "#/components/schemas/Object"}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
    ExpressionResult:
      type: object
      required: [status]
      properties:
        status: {type: string, enum: [SUCCESS, ERROR]}
        output:
          type: boolean
          description: The result of a filter. For an expression that returns text or a number, whether the text can be used as a key.
        text: {type: string, description: The result of an expression that returns text or a number.}
        error: {type: string}
    TaskEventList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/TaskEvent"}}
    TaskEvent:
      type: object
      description: >-
        Something that happened to an attempt of a task run. A run keeps about
        1,000 of them; the first and the last stay.
      required: [id, taskId, timestamp, eventType, code, message, taskDisplayName, retryCount, attempt]
      properties:
        id: {type: integer, minimum: 1, description: Counts the events of the answer.}
        taskId: {$ref: "#/components/schemas/ID"}
        timestamp: {type: string, format: date-time}
        eventType:
          type: string
          description: The SDKs' word.
          enum:
            - QUEUED
            - REQUEUED_NO_WORKER
            - ASSIGNED
            - STARTED
            - SLOT_RELEASED
            - FINISHED
            - FAILED
            - TIMED_OUT
            - SCHEDULING_TIMED_OUT
            - CANCELLED
            - SKIPPED
            - RETRYING
            - REASSIGNED
            - RETRIED_BY_USER
            - DURABLE_EVICTED
            - DURABLE_RESTORING
        code: {type: string, description: "Our word, such as PIN_MOVED or OVERFLOWED."}
        cause: {type: string, description: "Why an attempt ended, such as LEASE_LOST."}
        message: {type: string}
        errorMessage: {type: string}
        output: {type: string, description: JSON text.}
        workerId: {$ref: "#/components/schemas/ID"}
        taskDisplayName: {type: string}
        retryCount: {type: integer, minimum: 0}
        attempt: {type: integer, minimum: 1}
    TaskSummaryList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/TaskSummary"}}
    TaskSummary:
      type: object
      description: A task run, or a row that stands for a run of several tasks.
      required:
        - metadata
        - additionalMetadata
        - createdAt
        - displayName
        - input
        - output
        - numSpawnedChildren
        - status
        - taskExternalId
        - taskId
        - taskInsertedAt
        - tenantId
        - type
        - workflowId
        - workflowName
        - workflowRunExternalId
        - workflowVersionId
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        actionId: {type: string}
        retryCount: {type: integer, minimum: 0}
        attempt: {type: integer, minimum: 1}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        createdAt: {type: string, format: date-time}
        displayName: {type: string}
        duration: {type: integer, minimum: 0, description: Milliseconds.}
        errorMessage: {type: string}
        startedAt: {type: string, format: date-time}
        finishedAt: {type: string, format: date-time}
        input: {$ref: "#/components/schemas/Object"}
        output: {$ref: "#/components/schemas/Object"}
        numSpawnedChildren: {type: integer, minimum: 0}
        status: {$ref: "#/components/schemas/Status"}
        stepId: {$ref: "#/components/schemas/ID"}
        taskExternalId: {$ref: "#/components/schemas/ID"}
        taskId: {type: integer}
        taskInsertedAt: {type: string, format: date-time}
        tenantId: {$ref: "#/components/schemas/ID"}
        type: {type: string, enum: [TASK, DAG]}
        workflowId: {$ref: "#/components/schemas/ID"}
        workflowName: {type: string}
        workflowRunExternalId: {$ref: "#/components/schemas/ID"}
        workflowVersionId: {$ref: "#/components/schemas/ID"}
        parentTaskExternalId: {$ref: "#/components/schemas/ID"}
        idempotencyKey: {type: string}
        isDurable: {type: boolean}
        isEvicted: {type: boolean, description: "A durable task waits without a worker. Its status is RUNNING."}
        children:
          type: array
          description: The task runs of a run of several, without its input. Those that wait for their parents come later.
          items: {$ref: "#/components/schemas/TaskSummary"}

    RunShape:
      type: object
      required:
        - metadata
        - tenantId
        - workflowId
        - workflowVersionId
        - status
        - displayName
        - jobRuns
        - triggeredBy
        - input
        - additionalMetadata
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        workflowId: {$ref: "#/components/schemas/ID"}
        workflowVersionId: {$ref: "#/components/schemas/ID"}
        status: {$ref: "#/components/schemas/ShapeStatus"}
        displayName: {type: string}
        jobRuns: {type: array, minItems: 1, maxItems: 1, items: {$ref: "#/components/schemas/JobShape"}}
        triggeredBy:
          type: object
          required: [metadata]
          properties:
            metadata: {$ref: "#/components/schemas/Metadata"}
            parentWorkflowRunId: {$ref: "#/components/schemas/ID"}
        input: {$ref: "#/components/schemas/Object"}
        error: {type: string}
        startedAt: {type: string, format: date-time}
        finishedAt: {type: string, format: date-time}
        duration: {type: integer, minimum: 0, description: Milliseconds.}
        additionalMetadata: {$ref: "#/components/schemas/Object"}
        parentId: {$ref: "#/components/schemas/ID"}
        parentStepRunId: {$ref: "#/components/schemas/ID"}
    ShapeStatus: {type: string, enum: [PENDING, BACKOFF, RUNNING, SUCCEEDED, FAILED, CANCELLED]}
    JobShape:
      type: object
      description: The task runs of a run, without an on-failure task that was not needed.
      required: [metadata, tenantId, workflowRunId, jobId, job, stepRuns, status]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        workflowRunId: {$ref: "#/components/schemas/ID"}
        jobId: {$ref: "#/components/schemas/ID"}
        job: {$ref: "#/components/schemas/Job"}
        stepRuns: {type: array, items: {$ref: "#/components/schemas/TaskRunShape"}}
        status: {$ref: "#/components/schemas/ShapeStatus"}
        startedAt: {type: string, format: date-time}
        finishedAt: {type: string, format: date-time}
    TaskRunShape:
      type: object
      required: [metadata, tenantId, jobRunId, stepId, status]
      properties:
        metadata: {$ref: "#/components/schemas/Metadata"}
        tenantId: {$ref: "#/components/schemas/ID"}
        jobRunId: {$ref: "#/components/schemas/ID"}
        stepId: {$ref: "#/components/schemas/ID"}
        status: {$ref: "#/components/schemas/ShapeStatus"}
        workerId: {$ref: "#/components/schemas/ID"}
        output: {type: string, description: JSON text.}
        error: {type: string}
        cancelledReason: {type: string}
        startedAt: {type: string, format: date-time}
        finishedAt: {type: string, format: date-time}

    LogList:
      type: object
      required: [pagination, rows]
      properties:
        pagination: {$ref: "#/components/schemas/Pagination"}
        rows: {type: array, items: {$ref: "#/components/schemas/LogLine"}}
    LogLine:
      type: object
      required: [createdAt, message, metadata, taskExternalId, taskDisplayName, retryCount, attempt]
      properties:
        createdAt: {type: string, format: date-time}
        message: {type: string}
        metadata: {$ref: "#/components/schemas/Object"}
        taskExternalId: {$ref: "#/components/schemas/ID"}
        taskDisplayName: {type: string}
        retryCount: {type: integer, minimum: 0}
        attempt: {type: integer, minimum: 1}
        level: {$ref: "#/components/schemas/Level"}

    Targets:
      type: object
      description: Ids, a filter, or both. A request with a filter may have no unknown members.
      properties:
        externalIds:
          type: array
          description: Runs and task runs.
          items: {$ref: "#/components/schemas/ID"}
        filter: {$ref: "#/components/schemas/RunFilter"}
    RetryRequest:
      type: object
      description: IDs, a filter, or both. Unknown members are refused.
      properties:
        externalIds:
          type: array
          description: Runs. The ID of a task run stands for its run.
          items: {$ref: "#/components/schemas/ID"}
        filter: {$ref: "#/components/schemas/RunFilter"}
        latest: {type: boolean, description: Continue with the newest version of each run's workflow.}
        ifStateGone: {type: string, enum: [skip, restart, continue], default: skip, description: Action for a HARD sticky run whose state is gone or was freed.}
        preview: {type: boolean, description: "Change nothing, and only report what the request would do."}
        force: {type: boolean, description: "Also start a call whose key has had a later call, or was deleted since. It can then count twice."}
    RetryResult:
      type: object
      required: [runs, tasks, keptTasks, skipped, notes]
      properties:
        runs: {type: array, items: {$ref: "#/components/schemas/ID"}}
        tasks: {type: integer, description: Number of tasks that run again.}
        keptTasks: {type: integer, description: Number of completed tasks that keep their results.}
        skipped: {type: array, description: "Runs that were left out, by reason.", items: {$ref: "#/components/schemas/RetryNote"}}
        notes: {type: array, description: Facts about the runs that have started again., items: {$ref: "#/components/schemas/RetryNote"}}
    RetryNote:
      type: object
      required: [code, runs, exampleRun, text]
      properties:
        code: {type: string, description: "Kind of the fact, for example STATE_GONE."}
        runs: {type: integer}
        exampleRun: {$ref: "#/components/schemas/ID"}
        text: {type: string, description: A sentence about the example.}
    RunFilter:
      type: object
      description: What is left out selects all.
      properties:
        since: {type: string, format: date-time}
        until: {type: string, format: date-time}
        statuses: {type: array, items: {$ref: "#/components/schemas/Status"}}
        workflowIds: {type: array, items: {$ref: "#/components/schemas/ID"}}
        additionalMetadata: {type: array, items: {type: string}, description: Each as key:value.}
    TaskIDs:
      type: object
      required: [ids]
      properties:
        ids: {type: array, items: {$ref: "#/components/schemas/ID"}}
    StatusCount:
      type: object
      required: [status, count]
      properties:
        status: {$ref: "#/components/schemas/Status"}
        count: {type: integer, minimum: 0}
        runningDetailCount:
          type: object
          description: Divides the runs with the status RUNNING.
          required: [evicted, onWorker]
          properties:
            evicted: {type: integer, minimum: 0, description: Runs with a durable task that waits without a worker.}
            onWorker: {type: integer, minimum: 0}
    Restored:
      type: object
      required: [requeued]
      properties:
        requeued: {type: boolean}
    StepPosition:
      type: object
      required: [taskExternalId, nodeId, branchId]
      properties:
        taskExternalId: {$ref: "#/components/schemas/ID"}
        nodeId: {type: integer, minimum: 1, description: "Number of the step, from 1."}
        branchId: {type: integer, minimum: 0, description: "Branch of the step. In a request, 0 means the current branch."}
    DurableStep:
      type: object
      description: A step of a durable task.
      required: [nodeId, branchId, kind, isSatisfied, insertedAt, taskExternalId, taskDisplayName]
      properties:
        nodeId: {type: integer, minimum: 1, description: "Number of the step, from 1."}
        branchId: {type: integer, minimum: 1, description: "Each branch begins when the task runs again from a step."}
        kind: {type: string, enum: [WAIT_FOR, RUN, MEMO], description: "A wait, a child run, or a value that the task remembers."}
        waitData:
          type: array
          description: What the step waits for.
          items: {$ref: "#/components/schemas/WaitItem"}
        isSatisfied: {type: boolean, description: The step has ended.}
        satisfiedAt: {type: string, format: date-time}
        insertedAt: {type: string, format: date-time}
        userMessage: {type: string, description: Label of the wait.}
        taskExternalId: {$ref: "#/components/schemas/ID"}
        taskDisplayName: {type: string}
        childWorkflowRunId: {$ref: "#/components/schemas/ID"}
    WaitItem:
      type: object
      description: A sleep, an event, a child run, or a list of alternatives.
      properties:
        kind: {type: string, enum: [SLEEP, USER_EVENT, CHILD_WORKFLOW]}
        sleepDurationMs: {type: integer, minimum: 0}
        eventKey: {type: string}
        workflowName: {type: string}
        or: {type: array, items: {$ref: "#/components/schemas/WaitAlternative"}}
    WaitAlternative:
      type: object
      required: [kind]
      properties:
        kind: {type: string, enum: [SLEEP, USER_EVENT]}
        sleepDurationMs: {type: integer, minimum: 0}
        eventKey: {type: string}
