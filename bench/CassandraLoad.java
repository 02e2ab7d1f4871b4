import com.datastax.driver.core.*;
import com.datastax.driver.core.policies.*;
import java.io.*;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.cassandra.dht.Murmur3Partitioner;
import org.apache.cassandra.io.sstable.CQLSSTableWriter;

/**
 * Load for Cassandra at QUORUM: each client sends its next request when the last one is answered.
 * Arguments: the number of keys, the bytes of a value, the port, and the addresses to connect to.
 * Each line of the input is a run: the number of clients, and for each request the number of a key to read, or
 * its complement to write it. For each run, it prints requests per second, the median and p99 latency in milliseconds, and the
 * number of errors.
 *
 * With a directory in place of the port, it writes all keys into an SSTable there, and prints the name that the directory needs.
 */
public class CassandraLoad {
    static final AtomicInteger sent = new AtomicInteger(), errors = new AtomicInteger();
    static Session session;
    static PreparedStatement read, write;
    static int valueBytes;
    static int[] numbers;
    static long[] nanoseconds;
    static CountDownLatch unanswered;

    static String key(int number) {
        return "key:" + Long.toString(1_000_000_000_000L + number).substring(1);
    }

    static ByteBuffer value() {
        byte[] bytes = new byte[valueBytes];
        ThreadLocalRandom.current().nextBytes(bytes);
        return ByteBuffer.wrap(bytes);
    }

    static void send() {
        int at = sent.getAndIncrement();
        if (at >= numbers.length) return;
        int number = numbers[at];
        long began = System.nanoTime();
        ResultSetFuture reply = session.executeAsync(number < 0 ? write.bind(key(~number), value()) : read.bind(key(number)));
        reply.addListener(() -> {
            try {
                if (reply.getUninterruptibly().one() == null && number >= 0) throw new IllegalStateException("a key is missing");
            } catch (RuntimeException error) {
                errors.incrementAndGet();
            }
            nanoseconds[at] = System.nanoTime() - began;
            send();
            unanswered.countDown(); // last, so that no callback of this run takes a request of the next one
        }, Runnable::run);
    }

    static void run(int clients) throws InterruptedException {
        int requests = numbers.length;
        nanoseconds = new long[requests];
        unanswered = new CountDownLatch(requests);
        sent.set(0);
        errors.set(0);
        long began = System.nanoTime();
        for (int client = 0; client < clients; client++) send();
        unanswered.await();
        double seconds = (System.nanoTime() - began) / 1e9;
        Arrays.sort(nanoseconds);
        System.out.printf(Locale.ROOT, "%f %f %f %d%n", requests / seconds,
                nanoseconds[requests / 2] / 1e6, nanoseconds[requests * 99 / 100] / 1e6, errors.get());
    }

    static void writeSSTable(int keys, String schema, String insert, String directory) throws IOException {
        long[] tokens = IntStream.range(0, keys).mapToLong(number -> Murmur3Partitioner.instance.getToken(
                ByteBuffer.wrap(key(number).getBytes(StandardCharsets.UTF_8))).token).toArray();
        try (CQLSSTableWriter writer = CQLSSTableWriter.builder()
                .inDirectory(directory).forTable(schema).using(insert).sorted().build()) {
            for (int number : IntStream.range(0, keys).boxed().sorted(Comparator.comparingLong(each -> tokens[each])).toList())
                writer.addRow(key(number), value());
        }
    }

    public static void main(String[] arguments) throws InterruptedException, IOException {
        int keys = Integer.parseInt(arguments[0]);
        valueBytes = Integer.parseInt(arguments[1]);
        String table = "keys" + keys;
        UUID id = UUID.nameUUIDFromBytes(table.getBytes(StandardCharsets.UTF_8));
        String schema = "CREATE TABLE IF NOT EXISTS bench." + table + " (key text PRIMARY KEY, value blob)";
        String insert = "INSERT INTO bench." + table + " (key, value) VALUES (?, ?)";
        if (arguments.length == 3) {
            writeSSTable(keys, schema, insert, arguments[2]);
            System.out.println(table + "-" + id.toString().replace("-", ""));
            System.exit(0); // Cassandra's classes have started threads
        }
        int port = Integer.parseInt(arguments[2]);
        List<InetSocketAddress> nodes = new ArrayList<>();
        for (int i = 3; i < arguments.length; i++) nodes.add(new InetSocketAddress(arguments[i], port));
        try (Cluster cluster = Cluster.builder().addContactPointsWithPorts(nodes)
                .withLoadBalancingPolicy(new TokenAwarePolicy(new WhiteListPolicy(new RoundRobinPolicy(), nodes)))
                .withSocketOptions(new SocketOptions().setReadTimeoutMillis(120_000))
                .withQueryOptions(new QueryOptions().setConsistencyLevel(ConsistencyLevel.QUORUM)).build()) {
            session = cluster.connect();
            session.execute("CREATE KEYSPACE IF NOT EXISTS bench"
                    + " WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}");
            session.execute(schema + " WITH ID = '" + id + "'");
            write = session.prepare(insert);
            read = session.prepare("SELECT value FROM bench." + table + " WHERE key = ?");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
            for (String line; (line = input.readLine()) != null; ) {
                int[] words = Arrays.stream(line.split(" ")).mapToInt(Integer::parseInt).toArray();
                numbers = Arrays.copyOfRange(words, 1, words.length);
                run(words[0]);
            }
        }
    }
}
