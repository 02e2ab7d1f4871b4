import java.net.URI;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RBloomFilter;
import org.redisson.api.RLock;
import org.redisson.api.RMap;
import org.redisson.api.RRateLimiter;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Redisson's Bloom filter for a million elements, which has 1.2 MB, its rate limiter, and a map under its lock: URL URL URL. */
public class Scenario {
    static final int EACH = 200, AT_ONCE = 100, PERMITS = 50, LOCKS = 20;

    static RedissonClient clientAt(String url) {
        URI address = URI.create(url);
        Config config = new Config();
        config.useSingleServer()
            .setAddress("redis://" + address.getAuthority())
            .setDatabase(Integer.parseInt(address.getPath().substring(1)));
        return Redisson.create(config);
    }

    static List<String> names(String kind, int first, int count) {
        return IntStream.range(first, first + count).mapToObj(number -> kind + number).toList();
    }

    public static void main(String[] urls) throws InterruptedException {
        List<RedissonClient> clients = Arrays.stream(urls).map(Scenario::clientAt).toList();
        List<RBloomFilter<String>> filters = clients.stream().map(client -> client.<String>getBloomFilter("seen")).toList();
        List<RRateLimiter> limiters = clients.stream().map(client -> client.getRateLimiter("limiter")).toList();
        AtomicInteger ratesSet = new AtomicInteger(), admitted = new AtomicInteger();
        long created = filters.stream().filter(filter -> filter.tryInit(1_000_000, 0.01)).count();
        List<Thread> threads = IntStream.range(0, urls.length).mapToObj(client -> new Thread(() -> {
            RRateLimiter limiter = limiters.get(client);
            ratesSet.addAndGet(limiter.trySetRate(RateType.OVERALL, PERMITS, Duration.ofHours(1)) ? 1 : 0);
            for (int tries = 0; tries < PERMITS; tries++) {
                admitted.addAndGet(limiter.tryAcquire() ? 1 : 0);
            }
            RLock lock = clients.get(client).getLock("lock");
            RMap<String, Integer> totals = clients.get(client).getMap("totals");
            for (int times = 0; times < LOCKS; times++) {
                lock.lock();
                lock.lock(); // it is reentrant
                totals.put("all", totals.getOrDefault("all", 0) + 1);
                lock.unlock();
                lock.unlock();
            }
            names("single", client * EACH, EACH).forEach(filters.get(client)::add);
            for (int first = client * EACH; first < (client + 1) * EACH; first += AT_ONCE) {
                filters.get(client).add(names("several", first, AT_ONCE));
            }
        })).toList();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        RBloomFilter<String> filter = filters.get(1);
        int all = urls.length * EACH;
        System.out.printf(
            "{\"created\": %d, \"single\": %d, \"several\": %d, \"others\": %d, \"count\": %d, "
                + "\"rates set\": %d, \"admitted\": %d, \"permits left\": %d, \"under a lock\": %s}%n",
            created,
            names("single", 0, all).stream().filter(filter::contains).count(),
            filter.contains(names("several", 0, all)),
            filter.contains(names("other", 0, all)),
            filter.count(),
            ratesSet.get(),
            admitted.get(),
            limiters.get(1).availablePermits(),
            clients.get(2).getMap("totals").get("all"));
        System.exit(0);
    }
}
