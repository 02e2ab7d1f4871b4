# Sidekiq, with a worker process at each node: URL URL URL. The workers load this file, too.
require "json"
require "sidekiq"
require "sidekiq/api"

JOBS = 60
Redis.silence_deprecations = true

class Echo
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.hincrby("sidekiq-runs", number, 1) }
  end
end

if Sidekiq.server?
  Sidekiq.options[:poll_interval_average] = 0.5
else
  Sidekiq.redis = { url: ARGV[0] }
  JOBS.times { |number| number.even? ? Echo.perform_async(number) : Echo.perform_in(0.5, number) }
  workers = ARGV.map { |url| spawn({ "REDIS_URL" => url }, "sidekiq", "-c", "2", "-r", __FILE__, out: :err) }
  deadline = Time.now + 90
  sleep 0.2 while Sidekiq.redis { |redis| redis.hlen("sidekiq-runs") } < JOBS && Time.now < deadline
  workers.each { |pid| Process.kill("TERM", pid) }.each { |pid| Process.wait(pid) }
  runs, stats = Sidekiq.redis { |redis| redis.hvals("sidekiq-runs") }.map(&:to_i), Sidekiq::Stats.new
  puts JSON.generate(runs: [runs.size, runs.sum], processed: stats.processed, failed: stats.failed, left: stats.enqueued)
end
