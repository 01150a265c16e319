// Presence for a Flutter app. Copy this file; docs/clients/phones.md explains it.

import 'dart:async';
import 'dart:convert';
import 'dart:io';
import 'dart:math';

typedef Json = Map<String, dynamic>;

/// Draw a status that is not [certain] as doubtful. [details] has its text, devices and more.
class Friend {
  Friend(this.details, {required this.certain});

  final Json details;
  final bool certain;
  String get user => details['user'];
  String get status => details['status'];
}

class Refused extends HttpException {
  Refused(this.status, this.retryMs, String body) : super('$status $body');

  final int status, retryMs;
}

enum _State { foreground, background, closed }

/// Make one for each login.
class Presence {
  Presence(this.url, this.user, {required this.fetchToken, required this.onFriends, required this.onError});

  final String url, user;
  final Future<String> Function() fetchToken;
  final void Function(List<Friend>) onFriends;
  final void Function(Object) onError;

  /// {name: data}. The next heartbeat carries them.
  Json activities = {};

  static final _random = Random.secure();
  final _session = List.generate(4, (_) => _random.nextInt(1 << 32)).join('-');
  final _http = HttpClient()..connectionTimeout = const Duration(seconds: 5);
  var _state = _State.background;
  var _onlineUntil = DateTime(0);
  var _beats = Future<void>.value();
  Future<void>? _queuedBeat;
  Timer? _nextBeat;
  Future<String>? _token;
  var _watch = 0; // A loop ends when this changes.
  var _shown = <Friend>[];

  /// Call this when the app shows, and again when the friends or the activities change.
  void foreground(List<String> friends) => _enter(_State.foreground, friends);

  /// Completes after the first attempt at the last heartbeat. Keep the app awake until then.
  Future<void> background() => _enter(_State.background, []);

  /// Ends the session, as at a logout.
  Future<void> close() => _enter(_State.closed, []);

  Future<String> intent() async => (await _request('GET', _intentPath))['status'];

  Future<void> setIntent(String status) => _request('PUT', _intentPath, () => {'status': status});

  String get _intentPath => '/v1/users/${Uri.encodeComponent(user)}/intent';

  Future<void> _enter(_State next, List<String> friends) async {
    if (_state == _State.closed) return;
    _state = next;
    friends.isEmpty ? _show(++_watch, null) : unawaited(_keepWatching(++_watch, friends));
    await _queueBeat();
  }

  /// Heartbeats go one at a time, so that an earlier one cannot overtake the last.
  Future<void> _queueBeat() => _queuedBeat ??= _beats = _beats.then((_) => _beat());

  Future<void> _beat() async {
    _queuedBeat = null;
    _nextBeat?.cancel();
    if (_state == _State.closed) {
      // If this fails, the lease ends the session.
      await _request('DELETE', '/v1/heartbeat?session=$_session').catchError((_) => Json());
      return _http.close(force: true);
    }
    // Once the lease is over, a late `away` would begin a new session.
    if (_state == _State.background && DateTime.now().isAfter(_onlineUntil)) return;
    try {
      var isOnline = false;
      final answer = await _request('POST', '/v1/heartbeat', () {
        isOnline = _state == _State.foreground;
        if (isOnline) _onlineUntil = DateTime.now().add(const Duration(seconds: 75));
        final (status, lease) = isOnline ? ('online', '75s') : ('away', '15s');
        return {'session': _session, 'device': 'mobile', 'activities': activities, 'status': status, 'lease': lease};
      });
      if (isOnline) {
        _nextBeat = Timer(Duration(milliseconds: answer['beat_ms']), _queueBeat);
      } else {
        _onlineUntil = DateTime(0);
      }
    } catch (error) {
      if (error is Refused && error.status == 409) unawaited(close()); // The backend has kicked it.
      _nextBeat = Timer(_pauseAfter(error), _queueBeat);
    }
  }

  Future<void> _keepWatching(int own, List<String> friends) async {
    final path = '/v1/users?ids=${friends.map(Uri.encodeComponent).join(',')}';
    var wait = '';
    while (_watch == own) {
      try {
        final answer = await _request('GET', path + wait);
        wait = '&wait=25s&cursor=${Uri.encodeComponent(answer['cursor'])}';
        _show(own, [for (final one in answer['users']) Friend(one, certain: one['certain'])]);
        await Future.delayed(const Duration(seconds: 1)); // Busy friends must not use up the battery.
      } catch (error) {
        wait = '';
        _show(own, null);
        if (_watch == own) await Future.delayed(_pauseAfter(error));
      }
    }
  }

  /// Without news, the last statuses stay, and become uncertain.
  void _show(int own, List<Friend>? news) {
    if (_watch == own) onFriends(_shown = news ?? [for (final one in _shown) Friend(one.details, certain: false)]);
  }

  Duration _pauseAfter(Object error) {
    onError(error);
    return Duration(milliseconds: (error is Refused ? error.retryMs : 0) + 1000 + _random.nextInt(4000));
  }

  Future<String> _newToken() => Future(fetchToken).catchError((Object error) {
        _token = null;
        throw error;
      });

  /// The body is made once the token is there, since the app may have left the screen meanwhile.
  Future<Json> _request(String method, String path, [Json Function()? body, bool mayRetry = true]) async {
    final token = _token ??= _newToken();
    final bearer = await token;
    final patience = Duration(seconds: path.contains('&wait=') ? 30 : 5);
    final request = await _http.openUrl(method, Uri.parse(url.replaceFirst(RegExp(r'/+$'), '') + path));
    request.headers.set('Authorization', 'Bearer $bearer');
    if (body != null) {
      request.headers.contentType = ContentType.json;
      request.write(jsonEncode(body()));
    }
    final limit = Timer(patience, request.abort);
    final response = await request.close().whenComplete(limit.cancel);
    final (status, text) = (response.statusCode, await utf8.decodeStream(response.timeout(patience)));
    if (status == 200) return jsonDecode(text);
    if (status == 401 || status == 403) { // The token has expired, or lacks a new friend.
      if (_token == token) _token = null;
      if (mayRetry) return _request(method, path, body, false);
    }
    final seconds = int.tryParse(response.headers.value('Retry-After') ?? '') ?? (status >= 400 && status <= 403 ? 10 : 0);
    throw Refused(status, 1000 * seconds, text);
  }
}
