# frozen_string_literal: true

# Executes the durable tasks of durable/driver.py, which describes the settings, steps and records. In this SDK, only
# sleeps and events are steps.

require "hatchet-sdk"
require "json"

SETTINGS = JSON.parse(ENV.fetch("DURABLE_SETTINGS"))
HATCHET = Hatchet::Client.new(host_port: ENV.fetch("HATCHET_CLIENT_HOST_PORT"))

def record(ctx, tag, step, value)
  resumed = ctx.additional_metadata.fetch("limpet.resumed", "")
  line = { tag:, step:, value:, time: Time.now.to_f, pid: Process.pid, retries: ctx.retry_count, resumed: }
  File.write(SETTINGS["records"], "#{JSON.generate(line)}\n", mode: "a")
end

def take(ctx, step)
  if step["kind"] == "sleep"
    ctx.sleep_for(duration: step["seconds"])
    return ""
  end
  result = ctx.wait_for(step["key"], Hatchet::UserEventCondition.new(event_key: step["key"]))
  result.dig("CREATE", step["key"], 0, "value")
end

workflows = SETTINGS["workflows"].map do |spec|
  workflow = HATCHET.workflow(name: spec["name"], sticky: spec["hard"] ? :hard : nil)
  policy = Hatchet::EvictionPolicy.new(ttl: spec["ttl"])
  workflow.durable_task(:run, eviction_policy: policy, retries: spec["retries"], execution_timeout: spec["timeout"]) do |input, ctx|
    record(ctx, input["tag"], 0, "")
    input["steps"].each.with_index(1) { |step, number| record(ctx, input["tag"], number, take(ctx, step)) }
    {}
  end
  workflow
end
HATCHET.worker(SETTINGS["name"], slots: 200, workflows:).start
