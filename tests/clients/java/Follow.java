import io.lettuce.core.ScanIterator;
import io.lettuce.core.cluster.RedisClusterClient;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Scanner;
import java.util.function.BiConsumer;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;

/**
 * Jedis or Lettuce in cluster mode, with default settings: java Follow LIBRARY PORT.
 * tests/cluster/test_following.py describes the requests on stdin.
 */
public record Follow(BiConsumer<String, String> set, UnaryOperator<String> get, Supplier<Collection<String>> scan) {
    static Follow jedis(int port) {
        var client = new JedisCluster(new HostAndPort("127.0.0.1", port));
        return new Follow(client::set, client::get, () -> client.scanIteration(10, "*").collect(new ArrayList<>()));
    }

    static Follow lettuce(int port) {
        var client = RedisClusterClient.create("redis://127.0.0.1:" + port).connect().sync();
        return new Follow(client::set, client::get, () -> ScanIterator.scan(client).stream().toList());
    }

    String answer(String[] words) {
        if (words[0].equals("scan")) {
            return String.join(" ", scan.get());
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
