# frozen_string_literal: true

# Starts runs and prints one row for each promise. It uses the answers of the tasks, which report where they ran. Usage:
# driver.rb calm|kills SIZE SECONDS

require "timeout"
require_relative "promises"
require_relative "results"

# Starts runs of all workflows in parallel, and repeats this until the deadline.
class Driver
  # Maximum duration of a run in seconds. The SDK waits without a limit.
  PATIENCE = 60

  def initialize(results)
    @results = results
    @set = Promises.declare
  end

  # Each thread continues independently, so a blocked run doesn't delay others.
  def play(size, seconds)
    deadline = now + seconds
    kinds = [
      -> { same("soft-same-worker", :soft) }, -> { same("hard-same-worker", :hard) },
      -> { retries(:flaky_soft) }, -> { retries(:flaky_hard) }, -> { family }, -> { page }
    ]
    lines = (kinds * size).map do |kind|
      Thread.new do
        loop do
          kind.call
          break if now > deadline
        end
      end
    end
    lines.each(&:join)
  end

  private

  def now
    Process.clock_gettime(Process::CLOCK_MONOTONIC)
  end

  # Runs a workflow and yields its result. An error is recorded for the promise.
  def answer(promise, workflow)
    yield Timeout.timeout(PATIENCE) { workflow.run }
  rescue StandardError => e
    @results.failed(promise, e)
  end

  def same_worker?(*places)
    workers = places.map { |place| place && place["worker"].to_s }
    workers.uniq.length == 1 && !workers.first.to_s.empty?
  end

  def same(promise, kind)
    answer(promise, @set[kind]) do |result|
      left, right, join = result.values_at("left", "right", "join")
      @results.seen(left, right, join)
      @results.check(promise, same_worker?(left, right, join), result.inspect)
      @results.check("parallel-tasks-on-same-worker", same_worker?(left, right), result.inspect)
      @results.overlap if left["from"] <= right["to"] && right["from"] <= left["to"]
    end
  end

  # Checks that one worker executed all attempts of a task. The worker returns the attempts that it remembers, so an
  # attempt on another worker is missing. If a report is lost, there is an additional attempt.
  def retries(kind)
    promise = "retries-stay-on-worker"
    answer(promise, @set[kind]) do |result|
      left, flaky = result.values_at("left", "flaky")
      @results.seen(left, flaky)
      @results.check(promise, same_worker?(left, flaky) && complete?(flaky["seen"]), result.inspect)
    end
  end

  def complete?(seen)
    seen.uniq.sort == (0..seen.max).to_a && seen.max >= Promises::FAILURES
  end

  def family
    promise = "child-on-parents-worker"
    answer(promise, @set[:family]) do |result|
      parent = result["parent"]
      @results.seen(parent, *parent["children"])
      @results.check(promise, parent["children"].length == 2 && same_worker?(parent, *parent["children"]), result.inspect)
      record_limits(parent)
    end
  end

  # Records the promises that can't be tested with this SDK. It doesn't send the option `sticky`, so the server treats
  # such a child like any other.
  def record_limits(parent)
    why = "the SDK sends no desired worker for a sticky child, so the server cannot refuse it"
    saw = parent["plain"].empty? ? "the child ran" : "it failed: #{parent["plain"]}"
    @results.untestable("child-refused-without-strategy", "#{why} (observed: #{saw})")
    @results.untestable("child-refused-not-registered", why)
    note = parent["page"].empty? ? "ctx.worker.id works" : "with ctx.worker_id: the page's ctx.worker.id raises #{parent["page"]} in the SDK"
    @results.note("snippet", note)
  end

  # Runs the two examples of the documentation, which form one workflow with a child.
  def page
    answer("snippet", STICKY_WORKFLOW) do |result|
      places = result.values_at("step1a", "step1b", "step2")
      child = { "worker" => result.dig("step2", "child") }
      @results.check("snippet", same_worker?(*places, child), result.inspect)
    end
  end
end

mode = ARGV.fetch(0)
results = Results.new(strict: mode == "calm")
Driver.new(results).play(ARGV.fetch(1).to_i, ARGV.fetch(2).to_f)
origin = ENV["HATCHET_RUBY_LIB"] ? "a given copy of its source, not the gem" : "the gem"
results.note("snippet", "SDK #{Hatchet::VERSION}, #{origin}")
results.print($stdout, mode)
