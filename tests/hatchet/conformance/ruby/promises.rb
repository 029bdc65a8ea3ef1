# frozen_string_literal: true

# Declares the workflows that test the promises of sticky runs. The worker and the driver use the same declarations, and
# the workflows of the examples.

require_relative "../../../../examples/ruby/workflows"

# The tasks of these workflows return where and when they ran.
module Promises
  # Long enough for two parallel tasks to overlap.
  BODY_SECONDS = 0.2
  # Number of failing attempts of a flaky task before it succeeds.
  FAILURES = 2

  # Remembers the attempts that this worker process executed.
  class Memory
    def initialize
      @mutex = Mutex.new
      @seen = Hash.new { |all, run| all[run] = [] }
    end

    def add(run, attempt)
      @mutex.synchronize { (@seen[run] << attempt).dup }
    end
  end

  module_function

  def now
    (Time.now.to_f * 1000).to_i
  end

  # Returns the answer of a task: the worker's id according to the SDK, the process ID and the times.
  def place(ctx, seconds = 0)
    from = now
    sleep(seconds)
    { "worker" => ctx.worker_id, "process" => Process.pid, "from" => from, "to" => now }
  end

  # Declares a workflow with two parallel tasks and a third task that needs both.
  def dag(strategy)
    workflow = HATCHET.workflow(name: "conformance-ruby-#{strategy}", sticky: strategy)
    roots = %i[left right].map do |name|
      workflow.task(name) { |_input, ctx| place(ctx, BODY_SECONDS) }
    end
    workflow.task(:join, parents: roots) { |_input, ctx| place(ctx, BODY_SECONDS) }
    workflow
  end

  # Declares a workflow with a task that pins the run and a task whose first attempts fail.
  def flaky(strategy)
    memory = Memory.new
    workflow = HATCHET.workflow(name: "conformance-ruby-flaky-#{strategy}", sticky: strategy)
    left = workflow.task(:left) { |_input, ctx| place(ctx, BODY_SECONDS) }
    workflow.task(:flaky, parents: [left], retries: FAILURES + 1) do |_input, ctx|
      seen = memory.add(ctx.step_run_id, ctx.retry_count)
      raise "attempt #{ctx.retry_count} fails on purpose" if ctx.retry_count < FAILURES

      place(ctx).merge("seen" => seen)
    end
    workflow
  end

  def child(name, strategy)
    workflow = HATCHET.workflow(name: "conformance-ruby-#{name}", sticky: strategy)
    workflow.task(:where) { |_input, ctx| place(ctx) }
    workflow
  end

  def spawn(workflow)
    ref = workflow.run_no_wait(options: Hatchet::TriggerWorkflowOptions.new(sticky: true))
    ref.result["where"]
  end

  # Declares a workflow that triggers two sticky children and a child without a strategy. It also tests `ctx.worker.id`,
  # which the documentation uses.
  def family(sticky_child, plain_child)
    workflow = HATCHET.workflow(name: "conformance-ruby-family", sticky: :hard)
    workflow.task(:parent) do |_input, ctx|
      children = Array.new(2) { spawn(sticky_child) }
      place(ctx).merge("children" => children, "plain" => refusal(plain_child), "page" => page(ctx))
    end
    workflow
  end

  def refusal(workflow)
    spawn(workflow)
    ""
  rescue StandardError => e
    e.message
  end

  def page(ctx)
    ctx.worker.id
    ""
  rescue StandardError => e
    e.class.name
  end

  # Returns all workflows by the names that the driver uses.
  def declare
    sticky_child = child("child", :soft)
    plain_child = child("plain", nil)
    {
      soft: dag(:soft), hard: dag(:hard), flaky_soft: flaky(:soft), flaky_hard: flaky(:hard),
      family: family(sticky_child, plain_child), child: sticky_child, plain: plain_child
    }
  end
end
