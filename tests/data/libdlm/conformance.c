/* What libdlm answers, one line a call. Built twice: -ldlm_lt, and -DPT -D_REENTRANT -ldlm. */
#define _GNU_SOURCE
#include <sys/types.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <stddef.h>
#include <libdlm.h>
#ifdef PT
#define LS "pt"
#else
#define LS "lt"
#endif
static const char*en(int e){static char b[8][24];static int i;char*s=b[i++&7];if(e==ECANCEL)return"ECANCEL";if(e==EUNLOCK)return"EUNLOCK";if(e==EINPROG)return"EINPROG";if(!e)return"0";const char*n=strerrorname_np(e);snprintf(s,24,"%s",n?n:"?");if(!n)snprintf(s,24,"%d",e);return s;}
#define R(x) ({errno=0;int r_=(x);printf("%-78.78s = %d errno %s\n",#x,r_,r_<0?en(errno):"-");r_;})
#define S(sb) printf("    status %s lkid %s flags %d\n",en((sb).sb_status),(sb).sb_lkid?"set":"0",(sb).sb_flags)
struct c{const char*n;struct dlm_lksb*sb;};
static void ast(void*a){struct c*c=a;printf("    AST %s status %s flags %d\n",c->n,en(c->sb->sb_status),c->sb->sb_flags);}
static void bast(void*a){struct c*c=a;printf("    BAST %s (status reads %s)\n",c->n,en(c->sb->sb_status));}
static int ready(int fd){struct pollfd p={fd,POLLIN,0};poll(&p,1,2000);return p.revents;}
static dlm_lshandle_t mk(const char*n,int f){errno=0;dlm_lshandle_t l=dlm_new_lockspace(n,0600,f);printf("dlm_new_lockspace(len %zu \"%.20s\", %x) = %s errno %s\n",strlen(n),n,f,l?"handle":"NULL",l?"-":en(errno));return l;}
int main(void){setvbuf(stdout,0,_IOLBF,0);uint32_t a=0,b=0,c=0;
 printf("lksb size %zu status %zu lkid %zu flags %zu lvbptr %zu\n",sizeof(struct dlm_lksb),offsetof(struct dlm_lksb,sb_status),offsetof(struct dlm_lksb,sb_lkid),offsetof(struct dlm_lksb,sb_flags),offsetof(struct dlm_lksb,sb_lvbptr));
 R(dlm_kernel_version(&a,&b,&c));printf("    %u.%u.%u\n",a,b,c);dlm_library_version(&a,&b,&c);printf("library %u.%u.%u\n",a,b,c);
 errno=0;dlm_lshandle_t x=dlm_open_lockspace("nosuch");printf("dlm_open_lockspace(nosuch) = %s errno %s\n",x?"handle":"NULL",en(errno));
 dlm_lshandle_t ls=mk(LS,DLM_LSFL_NEWEXCL);dlm_lshandle_t l2=mk(LS,DLM_LSFL_NEWEXCL);l2=mk(LS,0);
 char n[80];memset(n,'n',80);n[64]=0;x=mk(n,0);if(x)R(dlm_release_lockspace(n,x,1));memset(n,'m',80);n[65]=0;x=mk(n,0);if(x)R(dlm_release_lockspace(n,x,1));
 x=mk("a b",0);if(x)R(dlm_release_lockspace("a b",x,1));x=mk("",0);
 int fd=R(dlm_ls_get_fd(ls));printf("    F_GETFL %x F_GETFD %x\n",fcntl(fd,F_GETFL),fcntl(fd,F_GETFD));
#ifndef PT
 struct dlm_lksb s1={0},s2={0},s3={0};struct c c1={"s1",&s1},c2={"s2",&s2},c3={"s3",&s3};char v1[32]="",v2[32]="";s1.sb_lvbptr=v1;s2.sb_lvbptr=v2;
 R(dlm_ls_lock(ls,5,&s1,0,"r",1,0,ast,&c1,bast,0));S(s1);printf("    poll %x\n",ready(fd));S(s1);R(dlm_dispatch(fd));S(s1);R(dlm_dispatch(fd));
 R(dlm_ls_lock(ls,3,&s2,0,"r",1,0,ast,&c2,bast,0));printf("    poll %x\n",ready(fd));R(dlm_dispatch(fd));S(s2);
 R(dlm_ls_unlock(ls,s2.sb_lkid,LKF_CANCEL,&s2,&c2));ready(fd);R(dlm_dispatch(fd));S(s2);
 R(dlm_ls_lock(ls,3,&s2,0,"r",1,0,ast,&c2,0,0));
 R(dlm_ls_unlock(ls,s1.sb_lkid,0,&s1,&c1));ready(fd);usleep(1500000);R(dlm_dispatch(fd));S(s1);S(s2);
 R(dlm_ls_lock(ls,3,&s3,0,"r",1,0,0,0,0,0));R(dlm_ls_lock(ls,3,&s3,0,"r",1,0,ast,&c3,bast,(void*)1));
 R(dlm_ls_unlock(ls,0,0,&s2,&c2));R(dlm_ls_unlock(0,1,0,&s2,&c2));R(dlm_ls_unlock(ls,0x7777,0,&s2,&c2));
 R(dlm_ls_unlock_wait(ls,s2.sb_lkid,0,&s2));S(s2);
 uint64_t xid=7,to=50;R(dlm_ls_lockx(ls,5,&s1,LKF_TIMEOUT,"t",1,0,ast,&c1,bast,&xid,&to));ready(fd);R(dlm_dispatch(fd));R(dlm_ls_deadlock_cancel(ls,s1.sb_lkid,0));ready(fd);R(dlm_dispatch(fd));R(dlm_ls_unlock_wait(ls,s1.sb_lkid,0,&s1));
 /* orphans */
 int p=fork();if(!p){memset(&s1,0,sizeof s1);dlm_lshandle_t k=dlm_open_lockspace(LS);printf("child: open %s\n",k?"handle":en(errno));R(dlm_ls_lock_wait(k,5,&s1,LKF_PERSISTENT,"orph",4,0,0,0,0));R(dlm_ls_lock_wait(k,5,&s1,0,"plain",5,0,0,0,0));fflush(stdout);_exit(0);}waitpid(p,0,0);usleep(200000);
 memset(&s1,0,sizeof s1);R(dlm_ls_lock_wait(ls,5,&s1,LKF_NOQUEUE,"plain",5,0,0,0,0));S(s1);
 memset(&s1,0,sizeof s1);R(dlm_ls_lock_wait(ls,5,&s1,LKF_NOQUEUE,"orph",4,0,0,0,0));S(s1);
 memset(&s1,0,sizeof s1);R(dlm_ls_lockx(ls,3,&s1,LKF_PERSISTENT|LKF_ORPHAN,"orph",4,0,ast,&c1,bast,0,0));S(s1);
 memset(&s1,0,sizeof s1);R(dlm_ls_lockx(ls,3,&s1,LKF_PERSISTENT|LKF_ORPHAN,"none",4,0,ast,&c1,bast,0,0));S(s1);
 memset(&s1,0,sizeof s1);R(dlm_ls_lockx(ls,5,&s1,LKF_PERSISTENT|LKF_ORPHAN,"orph",4,0,ast,&c1,bast,0,0));S(s1);printf("    poll after adoption %x\n",ready(fd));R(dlm_dispatch(fd));
 R(dlm_ls_lock_wait(ls,0,&s1,LKF_CONVERT,"orph",4,0,0,0,0));S(s1);R(dlm_ls_unlock_wait(ls,s1.sb_lkid,0,&s1));S(s1);
 /* fork with an inherited handle: who keeps the locks? */
 int q[2];if(pipe(q)){}p=fork();if(!p){memset(&s1,0,sizeof s1);dlm_lshandle_t k=dlm_open_lockspace(LS);R(dlm_ls_lock_wait(k,5,&s1,0,"inh",3,0,0,0,0));fflush(stdout);if(!fork()){char z;close(q[1]);if(read(q[0],&z,1)){}
   struct dlm_lksb g=s1;R(dlm_ls_unlock_wait(k,s1.sb_lkid,0,&g));S(g);fflush(stdout);_exit(0);}_exit(0);}
 waitpid(p,0,0);usleep(200000);memset(&s2,0,sizeof s2);R(dlm_ls_lock_wait(ls,5,&s2,LKF_NOQUEUE,"inh",3,0,0,0,0));printf("    (its owner has exited, its forked child has not)\n");S(s2);
 close(q[1]);sleep(2);memset(&s2,0,sizeof s2);R(dlm_ls_lock_wait(ls,5,&s2,LKF_NOQUEUE,"inh",3,0,0,0,0));S(s2);R(dlm_ls_unlock_wait(ls,s2.sb_lkid,0,&s2));
 /* another handle's lock */
 memset(&s1,0,sizeof s1);R(dlm_ls_lock_wait(ls,5,&s1,0,"h",1,0,0,0,0));/* through l2 it never returns: measured */R(dlm_ls_unlock_wait(ls,s1.sb_lkid,0,&s1));
 /* release without force while it is open and has locks */
 memset(&s1,0,sizeof s1);R(dlm_ls_lock_wait(ls,5,&s1,0,"h",1,0,0,0,0));
 R(dlm_ls_purge(ls,1,0));R(dlm_release_lockspace(LS,l2,0));memset(&s2,0,sizeof s2);R(dlm_ls_lock_wait(ls,5,&s2,0,"after",5,0,0,0,0));
 R(dlm_close_lockspace(ls));ls=dlm_open_lockspace(LS);printf("open after close: %s\n",ls?"handle":en(errno));
 if(ls){R(dlm_release_lockspace(LS,ls,1));ls=dlm_open_lockspace(LS);printf("open after release: %s\n",ls?"handle":en(errno));}
 R(dlm_get_fd());memset(&s1,0,sizeof s1);R(dlm_lock_wait(5,&s1,0,"d",1,0,0,0,0));R(dlm_unlock_wait(s1.sb_lkid,0,&s1));
#else
 struct dlm_lksb s1={0};R(dlm_ls_pthread_init(ls));R(dlm_ls_pthread_init(ls));
 R(dlm_ls_lock_wait(ls,5,&s1,0,"r",1,0,0,0,0));S(s1);struct dlm_lksb s2={0};R(dlm_ls_lock_wait(ls,5,&s2,LKF_NOQUEUE,"r",1,0,0,0,0));S(s2);R(dlm_ls_unlock_wait(ls,s1.sb_lkid,0,&s1));S(s1);
 int id=0;R(unlock_resource(1));R(lock_resource("q",5,0,&id));printf("    id %s\n",id?"set":"0");int i2=0;R(lock_resource("q",5,LKF_NOQUEUE,&i2));R(lock_resource("q",3,LKF_CONVERT,&id));R(lock_resource("q",3,0,0));R(unlock_resource(id));R(unlock_resource(0x7777));
 R(dlm_pthread_init());R(dlm_pthread_cleanup());R(dlm_pthread_cleanup());
 {struct c c1={"s1",&s1};R(dlm_ls_lock(ls,5,&s1,0,"r",1,0,ast,&c1,0,0));usleep(1500000);printf("now unlock_wait of a lock with an ast of its own, at most 5 s\n");alarm(5);R(dlm_ls_unlock_wait(ls,s1.sb_lkid,0,&s1));alarm(0);}
 R(dlm_release_lockspace(LS,ls,1));
#endif
 return 0;}
