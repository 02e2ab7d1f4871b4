# Rails' cache, with a long key and a page that stays large when it is compressed: URL URL URL.
require "active_support"
require "active_support/cache"
require "active_support/cache/redis_cache_store"
require "active_support/notifications"
require "json"

errors = []
handler = ->(method:, returning:, exception:) { errors << "#{method}: #{exception.message}" }
stores = (ARGV * 2).map do |url|
  ActiveSupport::Cache::RedisCacheStore.new(url: url, read_timeout: 30, write_timeout: 30, error_handler: handler)
end
key, page, rendered = "views/#{'word-' * 150}", Random.new(1).bytes(3_000_000), 0
fetch = ->(store) { store.fetch(key, expires_in: 600) { rendered += 1; page } }
together = ->(work) { stores.map { |store| Thread.new { work.call(store) } }.map(&:value) }

fetch.call(stores[0])
pages = together.call(fetch)
stores[1].write_multi("#{key}/1" => page, "#{key}/2" => page)
several = together.call(->(store) { store.read_multi("#{key}/1", "#{key}/2").values.count(page) })
stores[2].delete_matched("views/*")
left = stores.count { |store| store.exist?(key) }
puts JSON.generate(rendered: rendered, right: pages.count(page), several: several.sum, left: left, errors: errors)
