import io.lettuce.core.ScanIterator;
import io.lettuce.core.cluster.RedisClusterClient;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Scanner;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisCluster;

/**
 * Jedis or Lettuce in cluster mode, with default settings: java Follow LIBRARY PORT.
 * tests/cluster/cluster_clients.py describes the requests on stdin.
 */
public record Follow(
        BiConsumer<String, String> set,
        UnaryOperator<String> get,
        Supplier<Collection<String>> scan,
        Supplier<Collection<String>> keys,
        Supplier<Long> dbsize) {
    static Follow jedis(int port) {
        var client = new JedisCluster(new HostAndPort("127.0.0.1", port));
        return new Follow(
                client::set,
                client::get,
                () -> client.scanIteration(10, "*").collect(new ArrayList<>()),
                () -> atEachNode(client, node -> node.keys("*")).flatMap(Collection::stream).toList(),
                () -> atEachNode(client, Jedis::dbSize).reduce(0L, Long::sum));
    }

    static <T> Stream<T> atEachNode(JedisCluster client, Function<Jedis, T> command) {
        return client.getClusterNodes().values().stream().map(pool -> {
            try (var node = new Jedis(pool.getResource())) {
                return command.apply(node);
            }
        });
    }

    static Follow lettuce(int port) {
        var client = RedisClusterClient.create("redis://127.0.0.1:" + port).connect().sync();
        return new Follow(
                client::set,
                client::get,
                () -> ScanIterator.scan(client).stream().toList(),
                () -> client.keys("*"),
                client::dbsize);
    }

    String answer(String[] words) {
        if (words[0].equals("dbsize")) {
            return dbsize.get().toString();
        }
        if (!words[0].equals("use")) {
            return String.join(" ", (words[0].equals("scan") ? scan : keys).get());
        }
        for (int at = 2; at < words.length; at++) {
            set.accept(words[at], words[1]);
            if (!words[1].equals(get.apply(words[at]))) {
                return "wrong";
            }
        }
        return "ok";
    }

    public static void main(String[] arguments) {
        int port = Integer.parseInt(arguments[1]);
        var client = arguments[0].equals("jedis") ? jedis(port) : lettuce(port);
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try {
                System.out.println(client.answer(lines.nextLine().split(" ")));
            } catch (RuntimeException error) {
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }
}
