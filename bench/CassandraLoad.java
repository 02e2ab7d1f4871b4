import com.datastax.driver.core.*;
import com.datastax.driver.core.policies.*;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Load for Cassandra at QUORUM: each client sends its next request when the last one is answered.
 * Arguments: the number of keys, the port, and the addresses to connect to.
 * Each line of the input is a run: "SET", "GET" or "FILL" (keys in their order), the number of clients, and that of requests.
 * For each, it prints requests per second, the median and p99 latency in milliseconds, and the number of errors.
 */
public class CassandraLoad {
    static final int VALUE_BYTES = 100;
    static final AtomicInteger sent = new AtomicInteger(), errors = new AtomicInteger();
    static Session session;
    static PreparedStatement statement;
    static boolean writes;
    static int keys;
    static long[] nanoseconds;
    static CountDownLatch unanswered;

    static void send(boolean random) {
        int number = sent.getAndIncrement();
        if (number >= nanoseconds.length) return;
        String key = "key:" + (random ? ThreadLocalRandom.current().nextInt(keys) : number % keys);
        long began = System.nanoTime();
        ResultSetFuture reply = session.executeAsync(
                writes ? statement.bind(key, ByteBuffer.allocate(VALUE_BYTES)) : statement.bind(key));
        reply.addListener(() -> {
            try {
                if (reply.getUninterruptibly().one() == null && !writes) throw new IllegalStateException(key + " is missing");
            } catch (RuntimeException error) {
                errors.incrementAndGet();
            }
            nanoseconds[number] = System.nanoTime() - began;
            send(random);
            unanswered.countDown(); // last, so that no callback of this run takes a number of the next one
        }, Runnable::run);
    }

    /** Returns the seconds that it took. */
    static double run(int clients, int requests, boolean random) throws InterruptedException {
        nanoseconds = new long[requests];
        unanswered = new CountDownLatch(requests);
        sent.set(0);
        errors.set(0);
        long began = System.nanoTime();
        for (int client = 0; client < clients; client++) send(random);
        unanswered.await();
        return (System.nanoTime() - began) / 1e9;
    }

    public static void main(String[] arguments) throws InterruptedException {
        keys = Integer.parseInt(arguments[0]);
        int port = Integer.parseInt(arguments[1]);
        List<InetSocketAddress> nodes = new ArrayList<>();
        for (int i = 2; i < arguments.length; i++) nodes.add(new InetSocketAddress(arguments[i], port));
        try (Cluster cluster = Cluster.builder().addContactPointsWithPorts(nodes)
                .withLoadBalancingPolicy(new TokenAwarePolicy(new WhiteListPolicy(new RoundRobinPolicy(), nodes)))
                .withQueryOptions(new QueryOptions().setConsistencyLevel(ConsistencyLevel.QUORUM)).build()) {
            session = cluster.connect();
            session.execute("CREATE KEYSPACE IF NOT EXISTS bench"
                    + " WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}");
            session.execute("CREATE TABLE IF NOT EXISTS bench.data (key text PRIMARY KEY, value blob)");
            PreparedStatement write = session.prepare("INSERT INTO bench.data (key, value) VALUES (?, ?)");
            PreparedStatement read = session.prepare("SELECT value FROM bench.data WHERE key = ?");
            for (Scanner input = new Scanner(System.in); input.hasNext(); ) {
                String operation = input.next();
                int clients = input.nextInt(), requests = input.nextInt();
                writes = !operation.equals("GET");
                statement = writes ? write : read;
                double seconds = run(clients, requests, !operation.equals("FILL"));
                Arrays.sort(nanoseconds);
                System.out.printf(Locale.ROOT, "%f %f %f %d%n", requests / seconds,
                        nanoseconds[requests / 2] / 1e6, nanoseconds[requests * 99 / 100] / 1e6, errors.get());
            }
        }
    }
}
