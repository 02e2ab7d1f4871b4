// Spring Session's indexed repository: an application at each URL hears of each session once, whichever made it.

import java.net.URI;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.springframework.context.*;
import org.springframework.context.annotation.*;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.*;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;

public class Scenario {
  @Configuration(proxyBeanMethods = false)
  @EnableRedisIndexedHttpSession
  public static class Sessions {}

  record Application(AnnotationConfigApplicationContext context, Queue<String> events) {
    static Application at(String url) {
      var application = new Application(new AnnotationConfigApplicationContext(), new ConcurrentLinkedQueue<>());
      var address = URI.create(url);
      application.context.setClassLoader(Scenario.class.getClassLoader());
      application.context.registerBean(
          LettuceConnectionFactory.class, () -> new LettuceConnectionFactory(address.getHost(), address.getPort()));
      application.context.register(Sessions.class);
      application.context.addApplicationListener(application::note);
      application.context.refresh();
      return application;
    }

    void note(ApplicationEvent event) {
      if (event instanceof AbstractSessionEvent) events.add(event.getClass().getSimpleName());
    }

    @SuppressWarnings("unchecked")
    FindByIndexNameSessionRepository<Session> sessions() {
      return context.getBean(FindByIndexNameSessionRepository.class);
    }

    String logIn(String user, int seconds) {
      Session session = sessions().createSession();
      session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, user);
      session.setMaxInactiveInterval(Duration.ofSeconds(seconds));
      sessions().save(session);
      return session.getId();
    }

    Map<String, Integer> counts() {
      var counts = new TreeMap<String, Integer>();
      events.forEach(name -> counts.merge(name, 1, Integer::sum));
      return counts;
    }
  }

  public static void main(String[] urls) throws Exception {
    var applications = Arrays.stream(urls).map(Application::at).toList();
    var leaving = applications.parallelStream().map(each -> each.logIn("leaves", 600)).toList();
    applications.parallelStream().forEach(each -> each.logIn("stays", 600));
    applications.parallelStream().forEach(each -> each.logIn("idles", 3));
    for (int at = 0; at < urls.length; at++) applications.get((at + 1) % urls.length).sessions().deleteById(leaving.get(at));
    long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(20);
    while (System.nanoTime() < end && applications.stream().anyMatch(each -> each.events.size() < 5 * urls.length)) {
      Thread.sleep(50);
    }
    Thread.sleep(1500); // for an event that comes twice
    var found = new TreeMap<String, Integer>();
    for (var user : List.of("leaves", "stays", "idles")) {
      found.put(user, applications.get(0).sessions().findByPrincipalName(user).size());
    }
    System.out.println(found + " " + applications.stream().map(Application::counts).toList());
    applications.forEach(each -> each.context.close());
    System.exit(0);
  }
}
